-- +goose Up

ALTER TABLE outlog_parked ADD COLUMN started_at INTEGER NOT NULL DEFAULT 0;

CREATE TABLE outlog_superseded (
    position INTEGER PRIMARY KEY,
    by_event_id TEXT NOT NULL,
    superseded_at INTEGER NOT NULL
) STRICT;

-- +goose StatementBegin
CREATE TRIGGER outbox_supersedes AFTER INSERT ON outbox
WHEN instr(NEW.headers, '"outlog_supersedes"') AND json_valid(NEW.headers)
BEGIN
    INSERT INTO outlog_superseded (position, by_event_id, superseded_at)
    SELECT position, NEW.event_id, min(NEW.created_at, CAST((day - 2440587.5) * 86400000000 AS INTEGER))
      FROM (WITH RECURSIVE chain (position, previous, headers, day) AS (
                SELECT NEW.position, NEW.previous_position, '{}', julianday(json_extract(NEW.headers, '$.outlog_supersedes'))
                UNION ALL
                SELECT o.position, o.previous_position, iif(json_valid(o.headers), o.headers, '{}'), c.day
                  FROM chain c CROSS JOIN outbox o ON o.position = coalesce(
                       (SELECT position FROM outbox WHERE position = c.previous AND position < c.position),
                       (SELECT max(position) FROM outlog_parked
                         WHERE aggregate_id = NEW.aggregate_id AND aggregate_type = NEW.aggregate_type AND position < c.position))
                 WHERE (julianday(json_extract(c.headers, '$.outlog_supersedes')) <= c.day) IS NOT 1)
            SELECT * FROM chain)
     WHERE julianday(json_extract(headers, '$.not_before')) > day
    ON CONFLICT DO NOTHING;
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER outlog_superseded_skips AFTER INSERT ON outlog_superseded
BEGIN
    INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
    SELECT k.consumer, k.event_id, k.position, 0
      FROM outbox o CROSS JOIN outlog_consumers c CROSS JOIN outlog_parked k ON k.consumer = c.name AND k.event_id = o.event_id
     WHERE o.position = NEW.position
       AND CASE k.state WHEN 'delayed' THEN 1 WHEN 'dead' THEN k.delay_us < 0 ELSE k.failed_at = 0 AND NOT EXISTS (
           SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate
            WHERE aggregate_id = k.aggregate_id AND aggregate_type = k.aggregate_type AND consumer = c.name AND state = 'running') END
    ON CONFLICT DO NOTHING;
    DELETE FROM outlog_parked
     WHERE (consumer, event_id) IN (
           SELECT i.consumer, i.event_id
             FROM outbox o CROSS JOIN outlog_consumers c CROSS JOIN outlog_inbox i ON i.consumer = c.name AND i.event_id = o.event_id
            WHERE o.position = NEW.position AND i.applied_at = 0);
    UPDATE outlog_parked SET state = 'retrying', next_attempt_at = NEW.superseded_at, delay_us = 0
     WHERE (consumer, event_id) IN (
           SELECT k.consumer, k.event_id
             FROM outbox o CROSS JOIN outlog_consumers c CROSS JOIN outlog_parked k ON k.consumer = c.name AND k.event_id = (
                  SELECT event_id FROM outlog_parked INDEXED BY outlog_parked_aggregate
                   WHERE aggregate_id = o.aggregate_id AND aggregate_type = o.aggregate_type AND consumer = c.name AND state = 'blocked'
                   ORDER BY position LIMIT 1)
            WHERE o.position = NEW.position AND NOT EXISTS (
                  SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate
                   WHERE aggregate_id = o.aggregate_id AND aggregate_type = o.aggregate_type AND consumer = c.name
                     AND state IN ('dead', 'delayed', 'retrying', 'running') AND (position < k.position OR state = 'running')
                     AND NOT (state = 'dead' AND (delay_us < 0 OR c.on_dead = 'skip'))));
    UPDATE outlog_parked SET next_attempt_at = NEW.superseded_at, delay_us = 0
     WHERE consumer IN ('relay', 'relay:upstream') AND event_id = (SELECT event_id FROM outbox WHERE position = NEW.position) AND +state = 'delayed';
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER outbox_append_supersedes INSTEAD OF INSERT ON outbox_append
WHEN instr(NEW.headers, '"outlog_supersedes"') AND json_valid(NEW.headers)
BEGIN
    SELECT RAISE(ABORT, 'outlog: header outlog_supersedes must be the current time, like 2006-01-02T15:04:05.000Z')
      FROM (SELECT json_extract(NEW.headers, '$.outlog_supersedes') AS at)
     WHERE at IS NOT NULL
       AND (julianday(at) IS NULL OR instr(at, ' ') OR at NOT GLOB '*Z' AND at NOT GLOB '*[+-][0-9][0-9]:[0-9][0-9]'
            OR strftime('%Y-%m-%dT%H:%M:%S', substr(at, 1, 19), '+0 seconds') IS NOT substr(at, 1, 19));
END;
-- +goose StatementEnd

-- An application may write the header before outlog is upgraded, as in an overlapping deployment.
WITH RECURSIVE chain (position, previous, headers, day, by_event_id, by_created_at) AS (
    SELECT position, previous_position, '{}', julianday(json_extract(headers, '$.outlog_supersedes')), event_id, created_at
      FROM outbox
     WHERE instr(headers, '"outlog_supersedes"') AND json_valid(headers)
    UNION ALL
    SELECT o.position, o.previous_position, iif(json_valid(o.headers), o.headers, '{}'), c.day, c.by_event_id, c.by_created_at
      FROM chain c CROSS JOIN outbox o ON o.position = c.previous AND o.position < c.position
     WHERE c.day IS NOT NULL AND (julianday(json_extract(c.headers, '$.outlog_supersedes')) <= c.day) IS NOT 1)
INSERT OR IGNORE INTO outlog_superseded (position, by_event_id, superseded_at)
SELECT position, by_event_id, min(by_created_at, CAST((day - 2440587.5) * 86400000000 AS INTEGER))
  FROM chain
 WHERE julianday(json_extract(headers, '$.not_before')) > day;

-- +goose Down
SELECT 'the log is not taken down';
