"""The parts of a job that read the lake instead of the message log: stateful steps and materialized views."""
