"""The commands that run and inspect a deployment. Each module defines the arguments and handlers of its commands."""
