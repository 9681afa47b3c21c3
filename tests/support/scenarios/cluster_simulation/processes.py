"""Runs each seed in a new process, so that no state of an earlier seed affects it."""

import gc
import resource
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import islice
from multiprocessing import get_context
from multiprocessing.connection import Connection, wait

from scenarios.cluster_simulation.seeds import Result

SEED_CPU_S = 600
"""A seed that takes longer is killed: an endless loop never reaches the limit on virtual time."""


def run_seeds(run: Callable[[int], Result], seeds: Iterator[int], jobs: int) -> Iterator[Result]:
    """Yield results in completion order. A seed is taken only when it can start."""
    context, running = get_context("fork"), {}
    while True:
        for seed in islice(seeds, jobs - len(running)):
            receiver, sender = context.Pipe(duplex=False)
            process = context.Process(target=_work, args=(run, seed, sender), daemon=True)
            process.start()
            sender.close()
            running[receiver] = seed, process
        if not running:
            return
        for receiver in wait([*running]):
            seed, process = running.pop(receiver)
            with receiver:
                try:
                    result = receiver.recv()
                except EOFError:
                    result = None
            process.join()
            yield result or Result(seed, f"its process exited with {process.exitcode}", Counter())


def _work(run: Callable[[int], Result], seed: int, sender: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_CPU, (SEED_CPU_S, SEED_CPU_S))
    gc.disable()  # saves a sixth of the time
    sender.send(run(seed))
