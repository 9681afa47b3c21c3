"""Run the simulator CLI: `python -m dynamo.testing`."""

from dynamo.testing.runner.cli import app

if __name__ == "__main__":
    app()
