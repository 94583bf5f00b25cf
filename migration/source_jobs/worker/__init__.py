"""The parts of these jobs that run in worker processes, with the blocking driver."""
