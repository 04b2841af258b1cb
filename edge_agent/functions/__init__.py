"""Run the user's functions on a device, each in its own process.

- `api.py` has the decorators that a function file imports, and `function_config.py` its `config`. `host.py` is the
  built-in function.
- `loader.py` loads a file, and `invocation.py` calls one function. The `*_collector.py` modules,
  `value_conversion.py` and `numeric_arrays.py` turn return values into batches. `edge_agent/testing.py` uses them too.
- `child_main.py` starts a function's process, which `fork_server.py` forks, and `function_runner.py` is its main loop.
  `batch_outbox.py` holds its batches, and `long_calls.py` acts while its user code is busy.
- `supervisor.py` and `process_handle.py` are the agent's side of those processes. `mailbox.py` queues their input,
  `stuck_calls.py` watches their calls, and `ipc_messages.py` defines the protocol between the two sides.
- `output_capture.py` collects what they print. `tracebacks.py` formats their errors, and `failure_log.py` logs them.
- `admission.py` connects a loaded function to its trigger, and `reloads.py` replaces a file's processes.
- `deployed_sources.py` and `source_table.py` run deployments.
- The `http_*.py` modules serve WSGI apps.

Guarantees: a function's process buffers rows only briefly. Rows are durable only once the spool has accepted them.

Limits: a function blocks when eight of its batches for one stream are waiting for the spool.
"""
