-- What the names in $1 stand for; all names where $1 is NULL. See catalog.rs for the kinds.
-- $2 lists volatile built-in functions that change nothing, $3 stable ones that are not harmless.
WITH RECURSIVE risky AS NOT MATERIALIZED (
  SELECT p.oid, p.proname, p.oid >= 16384 AS is_added,
    p.pronargs >= 1 AND p.pronargs - p.pronargdefaults <= 1 AS takes_one,
    CASE WHEN p.oid < 16384
      THEN p.provolatile = 'v' AND p.proname <> ALL ($2::name[]) OR p.proname = ANY ($3::name[])
      -- Some stable functions of extensions, such as crosstab, run the query in a text.
      ELSE p.provolatile = 'v' OR p.provolatile = 's' AND 25 = ANY (p.proargtypes) OR NOT (
        p.prolang IN (12, 13) AND p.prokind <> 'a' OR EXISTS (
          SELECT FROM pg_depend d
          WHERE d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e'))
    END AS is_risky
  FROM pg_proc p
), named AS (
  SELECT oid, relname FROM pg_class
  WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't'
    AND ($1::name[] IS NULL OR relname = ANY ($1))
), trees AS NOT MATERIALIZED (
  SELECT ev_class AS oid, ev_action::text AS tree FROM pg_rewrite r
  WHERE ev_type = '1' AND EXISTS (SELECT FROM pg_class WHERE oid = r.ev_class AND relkind = 'v')
  UNION ALL SELECT polrelid, polqual::text FROM pg_policy
  UNION ALL SELECT inhparent, ':relid ' || inhrelid FROM pg_inherits
), reached (name, oid) AS (
  SELECT relname, oid FROM named
  UNION
  SELECT name, found[1]::oid
  FROM reached JOIN trees USING (oid), regexp_matches(tree, ':relid (\d+)', 'g') AS found
  WHERE found[1]::oid >= 16384
), called AS (
  SELECT name, tree FROM reached JOIN trees USING (oid)
  UNION ALL
  SELECT typname, conbin::text FROM pg_constraint JOIN pg_type t ON t.oid = contypid
  WHERE contypid >= 16384
)
SELECT CASE WHEN bool_or(is_risky AND is_added) THEN 'u' WHEN bool_or(is_risky) THEN 'f' ELSE 'h' END,
  proname::text
FROM risky WHERE $1 IS NULL OR proname = ANY ($1) GROUP BY proname
UNION ALL SELECT 'a', proname FROM risky
WHERE ($1 IS NULL OR proname = ANY ($1)) AND takes_one AND is_risky
UNION ALL SELECT 't', relname FROM named
UNION ALL SELECT 'r', name FROM reached JOIN pg_class USING (oid) WHERE relkind = 'f'
UNION ALL SELECT 'r', name
FROM called, regexp_matches(tree, ':(?:funcid|opfuncid|aggfnoid|winfnoid) (\d+)', 'g') AS found
WHERE (SELECT is_risky FROM risky WHERE oid = found[1]::oid)
UNION ALL SELECT 'o', oprname FROM pg_operator o
WHERE oid >= 16384 AND (SELECT is_risky FROM risky WHERE oid = o.oprcode)
UNION ALL SELECT CASE WHEN castcontext = 'i' THEN 'c' ELSE 'r' END, typname
FROM pg_cast c JOIN pg_type t ON t.oid = casttarget
WHERE c.oid >= 16384 AND (SELECT is_risky FROM risky WHERE oid = c.castfunc)
