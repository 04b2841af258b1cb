"""The keys of `[[alarms]]`, `[to.NAME]`, `[controls.NAME]`, `[mail]`, `[[results]]` and `[home_assistant]`.

The parsers accept exactly these keys, and `make reference` prints them with their meanings in docs/reference/keys.md.
"""

from lake.devices.selector import SELECTOR_KEYS

RULE_KEYS = {
    "name": "Required. It identifies the rule.",
    **SELECTOR_KEYS,
    "inherit": "Whether `site` and `label` also select the children that have them from their gateway. The default is "
    "`true`, except for a rule with a call. The alarms of such children change a control only with `inherit = true`.",
    "hours": 'A schedule such as `"22:00-06:00"`, `"Sat-Sun"` or `"Mon-Fri 18:00-07:00"`, or a list of them, in the '
    "`timezone` of the section `[alarm]`, or else of `[project]`.",
    "severity": '`"info"`, `"warning"` (the default) or `"critical"`.',
    "text": "The message, with `{name} {device} {site} {label.kind} {reading} {value} {unit} {bound} {since}` and the "
    "columns of `sql`.",
    "to": "Required, except with `set` or `force`. The name of a receiver, a pattern such as `customer-*`, or a list "
    "of them. With `[]`, the alarm is only listed.",
    "set": 'The values of controls while the condition holds, as in `{ pump = "on" }`, unless a person has chosen '
    "others. Each control needs a `default`. If it names one device, the rule needs `device`, `site` or `label`.",
    "force": "Like `set`, but it also overrides people and changes at the device.",
}
"""The keys of every rule."""

CONDITION_KEYS = {
    "reading": "The name of the reading, or with `stream`, of the column.",
    "stream": "The stream, or the job's table, that has `reading` as a column.",
    "above": 'A value is over this number. `"high"` is the device\'s own limit in the registry.',
    "below": 'A value is under this number. `"low"` is the device\'s own limit in the registry.',
    "equals": 'A state is exactly this text or number, or one of a list, as in `["FAULT", "JAM"]`.',
    "not_equals": 'A state is anything but this text or number, or those of a list, as in `["OK", "IDLE"]`.',
    "ends_below": "Hysteresis: the alarm of `above` clears only at this value or a lower one.",
    "ends_above": "Hysteresis: the alarm of `below` clears only at this value or a higher one.",
    "for": 'Debounce: the condition must hold that long, as in `"30s"`. Unless the value `holds`, a later reading '
    "must confirm it.",
    "times": 'Instead of `for`: with `"3 of 5"`, three of the last five readings must match. The alarm clears when '
    "none does.",
    "holds": "If `true`, a value stays valid until the next one. That is the default with `equals` and "
    "`not_equals`, and for a reading whose kind in the registry is `state`.",
    "ends_after": "The delay before the alarm clears. With `table`, how long a row keeps it open.",
    "lasts": "Each matching reading is [an event](alarms.md#events) and raises its own alarm, which ends after this "
    'period, as in `"5m"`, or at the next match.',
    "merge_within": 'With `lasts`, matches within this period of an event\'s first one, as in `"2s"`, belong to that '
    "event and raise no further alarm. At most a minute.",
    "silent": 'A device sent nothing for that long, as in `"10m"`, or with `reading`, no value of that. With '
    '`"usual"`, it missed four of its usual intervals.',
    "together": 'Devices that fall silent together give one message for each `"site"` (the default) or '
    '`"label.NAME"`, and five or more children give one for their gateway. `"none"` gives one for each device.',
    "rises": "The value rose by more than this number within the period `within`.",
    "falls": "The value fell by more than this number within the period `within`.",
    "within": 'A period of at most an hour, as in `"10m"`.',
    "sql": "The query, which runs once a minute, returns a row for the `device`. It may also return `reading`, `value` "
    "and `bound`. `FROM mean_of('power', '1h', ago := '7d')` gives `device` and `mean`.",
    "table": "This table, such as a job's, has a row for the `device` whose `ts` is within `ends_after`.",
    "problems": 'If `true`, a problem of `edgewater status` has lasted for `for` (`"5m"`). Its alarm ends when it has '
    'been gone for `ends_after` (`"30s"`). `text` may contain `{problem}`.',
}
"""The keys that depend on the rule's condition."""

RECEIVER_KINDS = {
    "mail": "An address or a list. Each gets plain text, in a mail of its own. It needs the section `[mail]`.",
    "chat": "An [apprise URL](https://github.com/caronc/apprise#supported-notifications), which gets text. It needs "
    "the extra `chat`.",
    "http": "A URL that gets each message as JSON. `https://user:password@host/` gives basic authentication.",
    "mqtt": "A topic such as `plant/{device}/alarm`, which gets the JSON.",
    "kafka": "A topic that gets the JSON, with the device as key. An export's written `key`, or a `format`, gives "
    "[its records another key](alarms.md#kafka-records).",
    "file": "A file that gets each message as a line of JSON.",
    "python": "A function such as `tickets.py:store`. It gets a list of messages, and is retried if it raises.",
    "postgres": "The address of a database that gets [a copy of one table](../receivers.md#postgresql), as "
    '`"env:NAME"` or `"file:PATH"`. It needs `table`, and the extra `postgres`.',
}
"""The keys that say where a receiver's messages go. A receiver has one of them, or `call`."""

BROKER_KEYS = {
    "server": "The broker as `mqtt://host`, or `mqtts://host` for TLS. For Kafka, it is `host:9092`, and "
    "the default is the project's log.",
    "user": "The user name.",
    "password": 'The password, as `"env:NAME"` or `"file:PATH"`.',
    "ca_file": "A file of CAs to trust instead of the system's, relative to the settings file.",
    "identity": "A folder with a client certificate (`key.pem`, `certificate.pem` and `authorities.pem`), relative to "
    "the settings file.",
}

RECEIVER_OPTIONS = {
    "per_hour": "The most messages in an hour; the rest goes into the next one. Without it, mail and chat get 6, "
    "and [more only for new alarms](alarms.md#mail-and-chat). Other receivers have no limit.",
    "per_second": "The most exported rows in a second. The default is [500 for each broker, plus the rate of new rows]"
    "(alarms.md#the-rate-of-an-mqtt-export).",
    "keep": 'How long a message is retried after its alarm is over (`"1d"`).',
    "built_in": "With `false`, it gets no [alarms about Edgewater itself](alarms.md#built-in-alarms), which can name "
    "any device or address. `device`, `site` and `label` imply `false`.",
    **SELECTOR_KEYS,
    "device": "It gets [only the alarms of these devices](alarms.md#receivers-with-a-selector): a name or a list, with "
    "`*` as a wildcard. The default is all.",
    "secret": 'The key, as `"env:NAME"` or `"file:PATH"`, that signs a webhook as '
    "[Standard Webhooks](https://www.standardwebhooks.com).",
    "quiet": 'A schedule such as `"22:00-06:00"`, during which only critical alarms are sent.',
    "json": 'A form of your own for the JSON, as in `{ message = "{text}", room = 2 }`.',
    "headers": 'Further headers, as in `{ Authorization = "file:~/token" }`.',
    "text": 'Instead of JSON, a retained command such as `"ON"` while an alarm is open. It needs `over`.',
    "over": 'The retained command, such as `"OFF"`, for when no alarm is open.',
    "tls": "Whether to use TLS. The default is `true` with a login or certificates.",
    "sasl": '`"PLAIN"` (the default), `"SCRAM-SHA-256"` or `"SCRAM-SHA-512"`.',
    "format": 'With `"flat"` (JSON) or `"avro"`, [a record](alarms.md#kafka-records) has only the columns of a row. '
    "The receiver then takes one table, and no alarms.",
    "schema_registry": "Required for Avro. The URL of a schema registry with Confluent's protocol.",
    "registry_user": "The user name at that registry.",
    "registry_password": 'That user\'s password, as `"env:NAME"` or `"file:PATH"`.',
    "registry_ca_file": "Like `ca_file`, for that registry.",
    "registry_identity": "Like `identity`, for that registry.",
    "table": "Required. The table in PostgreSQL, as `name` or `schema.name`. Capital letters count.",
    **BROKER_KEYS,
}

CALL_KEYS = {
    "call": 'The function, with a path for a web application: `"plc/setpoint"`.',
    "device": "The device to call. By default it is the alarm's own.",
    "start": "The arguments for the start of the alarm, which are posted as JSON. Strings may contain `{alarm} "
    "{number} {device} {site} {reading} {value} {bound} {severity} {text}`.",
    "end": "The arguments for its end. Without them, nothing is called then.",
    "expires": 'A call that has not started within this time (`"1m"`) is given up. Only '
    "`repeat_after_restart` makes up for it.",
    "repeat_after_restart": "`true` sends an open alarm's `start` again if the function restarts, if it has not run, "
    "or if a newer alarm with another `start` ends. The call rule must be `safe`. The default is `false`.",
    "identity": "The folder with the client certificate, if the HTTP gateway requires one. Without it, the caller in "
    "`[[calls]]` is `@local`.",
}
"""The keys of a receiver that calls a function on a device."""

CONTROL_KEYS = {
    "device": "Required. The device, or a pattern such as `radiator-*`. With a pattern, an alarm acts only on its own "
    "device.",
    "call": 'The function that sets the value, with a path for a web application: `"plc/setpoint"`. A control has '
    "either `call` or `mqtt`.",
    "mqtt": "The topic of the commands, such as `cmnd/{device}/POWER`. It needs `confirm` or `repeat`.",
    "on": "For a switch, the arguments of the function, as in `{ closed = true }`, or the MQTT payload. A text is "
    "published as it is, and anything else as JSON.",
    "off": "The same for switching off.",
    "send": 'For a number, the arguments or the payload. `"{value}"` stands for a whole JSON value, as in '
    '`{ level = "{value}" }`, or for the whole payload.',
    "range": "Required with `send`. The lowest and the highest value, as in `[5, 25]`.",
    "default": 'The value when no alarm or person wants another: `"on"`, `"off"` or a number. It is sent only after '
    "the control has had another value, or *Auto*.",
    "confirm": "The reading in which the device reports the value. Without it, a function's success confirms it.",
    "repeat": 'Send the wanted value again at this interval, as in `"1m"`, even if it is confirmed.',
    "hand_for": 'With a `default`, how long a person\'s value lasts (`"2h"`). *Off* lasts until it is changed.',
    "expires": 'A rule\'s `set` lapses if its reading has not come for that long (`"10m"`). If the value `holds`, '
    "any reading of its device counts.",
    "set_for": 'With a `default`, how long in total `set` may want another value, as in `"2h"`. The time starts anew '
    "at a person's request, or when all conditions with `set` have ended. The default is no limit.",
    "users": "The viewers who may use it in the console: a name or a list, with `*` as a wildcard. The default is "
    "none. Editors may use every control.",
    **BROKER_KEYS,
    "server": "Another broker, as `mqtt://host`, or `mqtts://host` for TLS. The default is all of the stack's brokers.",
    "user": "The user name for `server`.",
    "identity": f"{BROKER_KEYS['identity']} It is for `server`, or with `call`, for the HTTP gateway.",
}
"""The keys of `[controls.NAME]`."""

MAIL_KEYS = {
    "server": 'Required. `"smtp://host:587"` for STARTTLS, or `"smtps://host:465"` for TLS.',
    "from": "Required. The sender's address.",
    "user": BROKER_KEYS["user"],
    "password": f"{BROKER_KEYS['password']} It is sent to another machine only over verified TLS.",
    "ca_file": BROKER_KEYS["ca_file"],
}

RESULT_KEYS = {
    "table": "Required. The table whose rows are sent, including those that exist.",
    "to": "Required. The name of a receiver, or a list of names. Mail, chat, calls, and receivers with `over` or "
    "a selector take no rows.",
    "where": "A condition in SQL that selects the rows. The default is all.",
    "key": "The column that identifies a row, or a list of columns. The default is the query's `GROUP BY`, or else the "
    "row's id.",
    "deletions": "`false` sends no message when a row leaves the table, for a receiver that only appends (`true`).",
}

HOME_ASSISTANT_KEYS = {
    **BROKER_KEYS,
    "server": "Required. Home Assistant's broker as `mqtt://host`, or `mqtts://host` for TLS.",
    "prefix": "The prefix of MQTT discovery (`homeassistant`).",
    **SELECTOR_KEYS,
    "device": "Only these devices: a name or a list, with `*` as a wildcard. The default is all but Statestream's.",
}
