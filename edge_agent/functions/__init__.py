"""Run the user's functions on a device, each in its own process.

    api.py, function_config.py   what a function file imports; `host.py` is the built-in function
    loader.py                    loads a file
    starting/                    starts a process for each of its functions
    runner/, wsgi/               call the function, or serve the app, inside that process
    rows/                        turns return values into batches
    ipc_messages.py              the protocol between that process and the agent
    supervision/                 the agent's side: inputs, output, failures, reloads and deployments

Guarantees: a function's process buffers rows only briefly. Rows are durable only once the spool has accepted them.

Limits: a function blocks when eight of its batches for one stream are waiting for the spool.
"""
