-- What statements can do beyond what they name. See catalog.rs for the kinds.
WITH RECURSIVE functions AS (
  SELECT proname AS name, coalesce(nullif(prosrc, ''), pg_get_functiondef(oid)) AS source
  FROM pg_proc WHERE oid >= 16384 AND prolang NOT IN (12, 13)
), sources AS (
  SELECT name, source FROM functions
  UNION ALL SELECT relname, proname FROM pg_trigger
  JOIN pg_class c ON c.oid = tgrelid JOIN pg_proc p ON p.oid = tgfoid WHERE NOT tgisinternal
  UNION ALL SELECT relname, pg_get_viewdef(oid) FROM pg_class WHERE oid >= 16384 AND relkind = 'v'
), computing (name) AS (
  -- A name that is no literal, unless the setting is local to the transaction.
  SELECT name FROM functions
  WHERE source ~* ('set_config\s*\((?!\s*''+[\w.]+''+(?:::text)?\s*,)'
      || '(?:(?=[^;]*,\s*false\s*\))|(?![^;]*,\s*true\s*\)))')
    OR source ~* '\mexecute\s+(?:format\s*\(\s*)?''\s*set\s+(?:session\s+)?(?![a-z_]*\s)'
  UNION
  SELECT caller.name FROM computing c, LATERAL (
    SELECT name FROM sources
    WHERE lower(c.name) = ANY (regexp_split_to_array(lower(source), '\W+')) OFFSET 0) AS caller
)
SELECT 'x', name::text FROM computing
UNION ALL SELECT 's', lower(coalesce(found[1], found[2]))
FROM functions, regexp_matches(source,
  'set_config\s*\(\s*''*([\w.]*)|(?:;|begin|then|else|^)\s*set\s+(?:local\s+|session\s+)?([\w.]+)',
  'gi') AS found
UNION ALL SELECT 'l', relname FROM pg_class c
WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f') AND (
  relhasrules OR relrowsecurity OR relhassubclass
  OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal)
  OR EXISTS (SELECT FROM pg_constraint
    WHERE confrelid = c.oid AND confupdtype::text || confdeltype::text ~ '[cnd]')
  OR EXISTS (SELECT FROM pg_attrdef
    WHERE adrelid = c.oid AND pg_get_expr(adbin, adrelid) LIKE '%current_setting%'))
