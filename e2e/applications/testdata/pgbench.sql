-- Each client increases its own counter, and reports whether the result is right.
BEGIN;
UPDATE counters SET n = n + 1 WHERE client = :client_id RETURNING n \gset
\if :shared
UPDATE total SET n = n + 1 RETURNING n;
\endif
COMMIT;
\set wanted :wanted + 1
\if :n = :wanted
\shell echo committed :client_id
\else
\shell echo got :n wanted :wanted
\endif
