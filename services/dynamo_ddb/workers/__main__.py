"""A further worker of a gateway. The first starts it; see `dynamo.process.workers.control`."""

import asyncio
import pickle
import socket
import sys

from dynamo.process.command import Command
from dynamo.process.streams import protect_standard_streams
from dynamo.process.workers.control import Channel
from dynamo.process.workers.watchdog import Watchdog
from dynamo_client import DynamoError
from dynamo_ddb.workers.roles import FurtherWorker, WorkerSettings


def main(name: str, questions_fd: str, to_first_fd: str, stderr_fd: str, readiness_fd: str) -> None:
    """Serve until SIGTERM or the first worker's exit."""
    protect_standard_streams()
    questions, to_first = (
        Channel(socket.socket(fileno=int(at))) for at in (questions_fd, to_first_fd)
    )
    watchdog = Watchdog(to_first, int(stderr_fd))
    try:
        settings = WorkerSettings(*asyncio.run(questions.receive()))
        serve = pickle.loads(settings.options)  # from the parent process, on a private socket
        serve(FurtherWorker(settings, questions, to_first, watchdog), int(readiness_fd))
    except (DynamoError, OSError) as error:
        Command(f"dynamo-ddb {name}", "dynamodb", ()).fail(error)


if __name__ == "__main__":
    main(*sys.argv[1:])
