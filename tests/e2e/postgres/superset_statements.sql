select pg_catalog.version();

select current_schema();

show transaction isolation level;

show standard_conforming_strings;

SELECT 1;

SELECT nspname FROM pg_namespace WHERE nspname NOT LIKE 'pg_%' ORDER BY nspname;

SELECT c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'public' AND c.relkind in ('r', 'p');

SELECT c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'public' AND c.relkind = 'f';

SELECT c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'public' AND c.relkind IN ('v', 'm');

SELECT c.oid
            FROM pg_catalog.pg_class c
            LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
            WHERE (n.nspname = 'public')
            AND c.relname = 'readings' AND c.relkind in
            ('r', 'v', 'm', 'f', 'p');

SELECT a.attname,
              pg_catalog.format_type(a.atttypid, a.atttypmod),
              (
                SELECT pg_catalog.pg_get_expr(d.adbin, d.adrelid)
                FROM pg_catalog.pg_attrdef d
                WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum
                AND a.atthasdef
              ) AS DEFAULT,
              a.attnotnull,
              a.attrelid as table_oid,
              pgd.description as comment,
              a.attgenerated as generated,
                              (SELECT json_build_object(
                    'always', a.attidentity = 'a',
                    'start', s.seqstart,
                    'increment', s.seqincrement,
                    'minvalue', s.seqmin,
                    'maxvalue', s.seqmax,
                    'cache', s.seqcache,
                    'cycle', s.seqcycle)
                FROM pg_catalog.pg_sequence s
                JOIN pg_catalog.pg_class c on s.seqrelid = c."oid"
                WHERE c.relkind = 'S'
                AND a.attidentity != ''
                AND s.seqrelid = pg_catalog.pg_get_serial_sequence(
                    a.attrelid::regclass::text, a.attname
                )::regclass::oid
                ) as identity_options
            FROM pg_catalog.pg_attribute a
            LEFT JOIN pg_catalog.pg_description pgd ON (
                pgd.objoid = a.attrelid AND pgd.objsubid = a.attnum)
            WHERE a.attrelid = 437576945
            AND a.attnum > 0 AND NOT a.attisdropped
            ORDER BY a.attnum;

SELECT t.typname as "name",
               pg_catalog.format_type(t.typbasetype, t.typtypmod) as "attype",
               not t.typnotnull as "nullable",
               t.typdefault as "default",
               pg_catalog.pg_type_is_visible(t.oid) as "visible",
               n.nspname as "schema"
            FROM pg_catalog.pg_type t
               LEFT JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace
            WHERE t.typtype = 'd';

SELECT t.typname as "name",
               -- no enum defaults in 8.4 at least
               -- t.typdefault as "default",
               pg_catalog.pg_type_is_visible(t.oid) as "visible",
               n.nspname as "schema",
               e.enumlabel as "label"
            FROM pg_catalog.pg_type t
                 LEFT JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace
                 LEFT JOIN pg_catalog.pg_enum e ON t.oid = e.enumtypid
            WHERE t.typtype = 'e'
        ORDER BY "schema", "name", e.oid;

SELECT a.attname
                FROM pg_attribute a JOIN (
                    SELECT unnest(ix.indkey) attnum,
                           generate_subscripts(ix.indkey, 1) ord
                    FROM pg_index ix
                    WHERE ix.indrelid = 437576945 AND ix.indisprimary
                    ) k ON a.attnum=k.attnum
                WHERE a.attrelid = 437576945
                ORDER BY k.ord;

SELECT conname
           FROM  pg_catalog.pg_constraint r
           WHERE r.conrelid = 437576945 AND r.contype = 'p'
           ORDER BY 1;

SELECT r.conname,
                pg_catalog.pg_get_constraintdef(r.oid, true) as condef,
                n.nspname as conschema
          FROM  pg_catalog.pg_constraint r,
                pg_namespace n,
                pg_class c
          WHERE r.conrelid = 437576945 AND
                r.contype = 'f' AND
                c.oid = confrelid AND
                n.oid = c.relnamespace
          ORDER BY 1;

SELECT
                  i.relname as relname,
                  ix.indisunique, ix.indexprs,
                  a.attname, a.attnum, c.conrelid, ix.indkey::varchar,
                  ix.indoption::varchar, i.reloptions, am.amname,
                  pg_get_expr(ix.indpred, ix.indrelid),
                  ix.indnkeyatts as indnkeyatts
              FROM
                  pg_class t
                        join pg_index ix on t.oid = ix.indrelid
                        join pg_class i on i.oid = ix.indexrelid
                        left outer join
                            pg_attribute a
                            on t.oid = a.attrelid and a.attnum = ANY(ix.indkey)
                        left outer join
                            pg_constraint c
                            on (ix.indrelid = c.conrelid and
                                ix.indexrelid = c.conindid and
                                c.contype in ('p', 'u', 'x'))
                        left outer join
                            pg_am am
                            on i.relam = am.oid
              WHERE
                  t.relkind IN ('r', 'v', 'f', 'm', 'p')
                  and t.oid = 437576945
                  and ix.indisprimary = 'f'
              ORDER BY
                  t.relname,
                  i.relname;

SELECT
                cons.conname as name,
                cons.conkey as key,
                a.attnum as col_num,
                a.attname as col_name
            FROM
                pg_catalog.pg_constraint cons
                join pg_attribute a
                  on cons.conrelid = a.attrelid AND
                    a.attnum = ANY(cons.conkey)
            WHERE
                cons.conrelid = 437576945 AND
                cons.contype = 'u';

SELECT
                cons.conname as name,
                pg_get_constraintdef(cons.oid) as src
            FROM
                pg_catalog.pg_constraint cons
            WHERE
                cons.conrelid = 437576945 AND
                cons.contype = 'c';

SELECT
                pgd.description as table_comment
            FROM
                pg_catalog.pg_description pgd
            WHERE
                pgd.objsubid = 0 AND
                pgd.objoid = 437576945;

select relname from pg_class c join pg_namespace n on n.oid=c.relnamespace where n.nspname='public' and relname='readings';

set search_path = "public";

SELECT
  DATE_TRUNC('MINUTE', ts) + INTERVAL '5 SECONDS' * FLOOR(EXTRACT(SECOND FROM ts) / 5) AS ts,
  COUNT(*) AS count
FROM public.readings
WHERE
  ts >= TO_TIMESTAMP('2026-11-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY
  DATE_TRUNC('MINUTE', ts) + INTERVAL '5 SECONDS' * FLOOR(EXTRACT(SECOND FROM ts) / 5)
LIMIT 1000;

SELECT
  DATE_TRUNC('HOUR', ts) + INTERVAL '30 MINUTES' * FLOOR(EXTRACT(MINUTE FROM ts) / 30) AS ts,
  COUNT(*) AS count
FROM public.readings
WHERE
  ts >= TO_TIMESTAMP('2026-11-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY
  DATE_TRUNC('HOUR', ts) + INTERVAL '30 MINUTES' * FLOOR(EXTRACT(MINUTE FROM ts) / 30)
LIMIT 1000;

SELECT
  DATE_TRUNC('DAY', ts) AS ts,
  COUNT(*) AS count
FROM public.readings
WHERE
  ts >= TO_TIMESTAMP('2026-11-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY
  DATE_TRUNC('DAY', ts)
LIMIT 1000;

SELECT
  DATE_TRUNC('WEEK', ts) AS ts,
  COUNT(*) AS count
FROM public.readings
WHERE
  ts >= TO_TIMESTAMP('2026-11-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY
  DATE_TRUNC('WEEK', ts)
LIMIT 1000;

SELECT
  DATE_TRUNC('QUARTER', ts) AS ts,
  COUNT(*) AS count
FROM public.readings
WHERE
  ts >= TO_TIMESTAMP('2026-11-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY
  DATE_TRUNC('QUARTER', ts)
LIMIT 1000;

SELECT DISTINCT device AS column_values
FROM public.readings
 LIMIT 10000;

SELECT pg_backend_pid();

SELECT
  device,
  COUNT(*) / 7
FROM readings
GROUP BY
  1
ORDER BY
  1
LIMIT 100001;

SELECT
  DATE_TRUNC('HOUR', ts) AS ts,
  device AS device,
  AVG(value) AS "AVG(value)"
FROM public.readings
JOIN (
  SELECT
    device AS device__,
    AVG(value) AS mme_inner__
  FROM public.readings
  WHERE
    ts >= TO_TIMESTAMP('2026-12-22 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
    AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  GROUP BY
    device
  ORDER BY
    mme_inner__ DESC
  LIMIT 5
) AS series_limit
  ON device = device__
WHERE
  ts >= TO_TIMESTAMP('2026-12-22 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY
  DATE_TRUNC('HOUR', ts),
  device
ORDER BY
  "AVG(value)" DESC
LIMIT 10000;

SELECT
  DATE_TRUNC('HOUR', ts) + INTERVAL '15 MINUTES' * FLOOR(EXTRACT(MINUTE FROM ts) / 15) AS ts,
  device AS device,
  AVG(value) AS "AVG(value)"
FROM public.readings
JOIN (
  SELECT
    device AS device__,
    AVG(value) AS mme_inner__
  FROM public.readings
  WHERE
    ts >= TO_TIMESTAMP('2026-12-22 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
    AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
    AND device LIKE 'pump\\_1'
  GROUP BY
    device
  ORDER BY
    mme_inner__ DESC
  LIMIT 5
) AS series_limit
  ON device = device__
WHERE
  ts >= TO_TIMESTAMP('2026-12-22 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2026-12-29 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND device LIKE 'pump\\_1'
GROUP BY
  DATE_TRUNC('HOUR', ts) + INTERVAL '15 MINUTES' * FLOOR(EXTRACT(MINUTE FROM ts) / 15),
  device
ORDER BY
  "AVG(value)" DESC
LIMIT 10000;
