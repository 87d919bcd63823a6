-- What statements can do beyond what they name. See catalog.rs for the kinds.
WITH RECURSIVE functions AS (
  SELECT proname AS name, coalesce(nullif(prosrc, ''), pg_get_functiondef(oid)) AS source
  FROM pg_proc WHERE oid >= 16384 AND prolang NOT IN (12, 13)
), sources AS (
  SELECT name, source FROM functions
  UNION ALL SELECT relname, proname FROM pg_trigger
  JOIN pg_class c ON c.oid = tgrelid JOIN pg_proc p ON p.oid = tgfoid WHERE NOT tgisinternal
  UNION ALL SELECT relname, pg_get_viewdef(oid) FROM pg_class WHERE oid >= 16384 AND relkind = 'v'
), special (kind, name) AS (
  -- It changes a setting whose name is no literal, and not only for its transaction.
  SELECT 'x', name FROM functions
  WHERE source ~* ('set_config\s*\((?!\s*''+[\w.]+''+(?:::text)?\s*,)'
      || '(?:(?=[^;]*,\s*false\s*\))|(?![^;]*,\s*true\s*\)))')
    OR source ~* '\mexecute\M' AND source ~* (
      CASE WHEN source ~* '\mupdate\M' THEN '\mexecute\s+(?:format\s*\(\s*)?' ELSE '' END
      || '''\s*set\s+(?:session\s+)?(?!\s|[\w.]+[\s=])')
  UNION SELECT 'e', name FROM functions
  WHERE source ~* '(?:^|;|\n|begin|then|else|loop|execute\s+(?:format\s*\(\s*)?'')\s*listen\s'
  UNION
  SELECT kind, caller.name FROM special s, LATERAL (
    SELECT name FROM sources
    WHERE lower(s.name) = ANY (regexp_split_to_array(lower(source), '\W+')) OFFSET 0) AS caller
)
SELECT kind, name::text FROM special
UNION ALL SELECT 's', lower(coalesce(found[1], found[2], found[3]))
FROM functions, regexp_matches(source, 'set_config\s*\(\s*''*([\w.]*)'
  || '|\mset\s+(?:local\s+|session\s+)?(\w+\.[\w.]+)'
  || '|(?:;|begin|then|else|^)\s*set\s+(?:local\s+|session\s+)?(\w+)', 'gi') AS found
UNION ALL SELECT 'n', '' WHERE EXISTS (SELECT FROM functions WHERE source ~* ('set_config|'
  || '\m(?:create|alter|drop|execute|set\s+(?:local|session|role|schema|search_path|time\s*zone'
  || '|\w+style|extra_float_digits|bytea_output))\M'))
UNION ALL SELECT 'g', '' WHERE EXISTS (SELECT FROM pg_trigger WHERE NOT tgisinternal)
UNION ALL SELECT 'l', relname FROM pg_class c
WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f') AND (
  relhasrules OR relrowsecurity OR relhassubclass
  OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal)
  OR EXISTS (SELECT FROM pg_constraint
    WHERE confrelid = c.oid AND confupdtype::text || confdeltype::text ~ '[cnd]')
  OR EXISTS (SELECT FROM pg_attrdef
    WHERE adrelid = c.oid AND pg_get_expr(adbin, adrelid) LIKE '%current_setting%'))
