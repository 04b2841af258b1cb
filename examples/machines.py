"""Nine common questions about machines, each answered by a stored table that is refreshed incrementally.

    edgewater jobs check examples/machines.py
    edgewater up examples/boiler.py examples/machines.py
    edgewater query "SELECT * FROM means"

Its tests, in tests/component/examples/test_machines.py, need no running service.
"""

from edgewater import Job

job = Job("machines")

# A meter's increase since its previous reading.
job.sql(
    "usage",
    """
    SELECT ts, device, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS used
    FROM readings WHERE name = 'energy'
""",
    stored=True,
)
# Energy per local day from a counter that resets. After a reset, the counter's whole value is new.
# This takes every fall for a reset. For a meter with glitches, use counter_increase(..., restarts := 'daily').
job.sql(
    "days",
    """
    WITH increases AS (
        SELECT ts, device, value, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS increase
        FROM readings WHERE name = 'energy'
    )
    SELECT device, (ts AT TIME ZONE 'Europe/Berlin')::DATE AS day, sum(if(increase < 0, value, increase)) AS energy
    FROM increases GROUP BY ALL
""",
    stored=True,
)
# Means over tumbling windows of 15 minutes.
job.sql(
    "means",
    """
    SELECT device, name, time_bucket(INTERVAL '15 min', ts) AS ts, avg(value) AS mean, count(value) AS count
    FROM readings GROUP BY ALL
""",
    stored=True,
)
# Energy per night shift, from 22:00 to 06:00 local time, also across daylight saving changes.
job.sql(
    "nights",
    """
    SELECT device, (ts AT TIME ZONE 'Europe/Berlin' - INTERVAL '6 h')::DATE AS night, sum(used) AS energy
    FROM usage WHERE hour(ts AT TIME ZONE 'Europe/Berlin') NOT BETWEEN 6 AND 21 GROUP BY ALL
""",
    stored=True,
)
# A join with a table of your own: `edgewater lake load machines machines.csv`.
job.sql(
    "located",
    """
    SELECT r.ts, r.device, r.name, r.value, m.site FROM readings r JOIN machines m ON m.device = r.device
""",
    stored=True,
)
# An as-of join: each door event with the latest temperature.
job.sql(
    "entries",
    """
    SELECT d.ts, d.device, d.open, t.value AS temperature
    FROM doors d ASOF LEFT JOIN (FROM readings WHERE name = 'temperature') t ON t.device = d.device AND t.ts <= d.ts
""",
    stored=True,
)
# Periods above 90 that last at least 30 seconds.
# With a retention, a session needs a longest duration. So `split` ends each at midnight, where a new one begins.
job.sql(
    "hot",
    """
    WITH above AS (FROM readings WHERE value > 90)
    SELECT device, name, window_start AS start, max(ts) AS stop
    FROM session(above, gap := INTERVAL '30 s', key := (device, name), split := INTERVAL '1 day')
    GROUP BY ALL HAVING max(ts) - window_start >= INTERVAL '30 s'
""",
    stored=True,
)
# Session windows: the periods in which a machine was running.
job.sql(
    "runs",
    """
    WITH running AS (FROM readings WHERE name = 'power' AND value > 100)
    SELECT device, window_start AS start, max(ts) AS stop, avg(value) AS power
    FROM session(running, gap := INTERVAL '5 min', key := device, split := INTERVAL '1 day') GROUP BY ALL
""",
    stored=True,
)
# Hopping windows: statistics over the previous seven days, for each day. `odd` then lists the outliers.
job.sql(
    "weeks",
    """
    SELECT device, name, window_start + INTERVAL '7 days' AS until, avg(value) AS mean, stddev(value) AS sigma
    FROM hop(readings, every := INTERVAL '1 day', length := INTERVAL '7 days') GROUP BY ALL
""",
    stored=True,
)
job.sql(
    "odd",
    """
    SELECT r.ts, r.device, r.name, r.value, w.mean
    FROM readings r ASOF JOIN weeks w ON w.device = r.device AND w.name = r.name AND w.until <= r.ts
    WHERE abs(r.value - w.mean) > 3 * w.sigma
""",
    stored=True,
)
