"""A seeded simulation of rollouts, with the real code of trials and stages. See `docs/internals/canary.md`."""
