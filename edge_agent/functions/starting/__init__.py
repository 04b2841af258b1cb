"""Start a function's process, through the fork server or as a new interpreter."""
