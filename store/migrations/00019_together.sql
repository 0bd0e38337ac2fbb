-- +goose Up

-- schema.sql explains the tables and columns.

-- Schedules.
ALTER TABLE outlog_parked ADD COLUMN begun INTEGER NOT NULL DEFAULT 0;

CREATE TEMP TABLE old_schedule_failures AS SELECT * FROM outlog_schedule_failures;
DROP TABLE outlog_schedule_failures;
CREATE TABLE outlog_schedule_failures (
    schedule TEXT NOT NULL,
    consumer TEXT NOT NULL,
    state TEXT NOT NULL
        CONSTRAINT outlog_schedule_failures_state CHECK (state IN ('failing', 'dead', 'discarded', 'expired')),
    since INTEGER NOT NULL,
    error TEXT NOT NULL,
    PRIMARY KEY (schedule, consumer)
) STRICT, WITHOUT ROWID;
INSERT INTO outlog_schedule_failures SELECT * FROM old_schedule_failures;
DROP TABLE old_schedule_failures;

-- Held events, and the reactions of routes.
ALTER TABLE outlog_parked ADD COLUMN order_pending_since INTEGER NOT NULL DEFAULT 0;
CREATE INDEX outlog_parked_order_pending ON outlog_parked (consumer, order_pending_since) WHERE order_pending_since > 0;
ALTER TABLE outlog_attempts ADD COLUMN reacted INTEGER;
ALTER TABLE outlog_receipts ADD COLUMN appender TEXT NOT NULL DEFAULT '';

-- The views of timers hold the event that a target skips, and avoid the operator ->>, which SQLite 3.37 lacks.
DROP VIEW IF EXISTS outlog_timer_exceptions;
DROP VIEW IF EXISTS outlog_timer_readers;

CREATE VIEW outlog_timer_readers AS
SELECT t.id, t.event_id, c.name AS consumer,
       EXISTS (SELECT 1 FROM json_each(c.types) r
                WHERE t.type GLOB r.value OR t.type || char(31) || t.aggregate_type = r.value) AS has_route,
       EXISTS (SELECT 1 FROM outlog_routes r WHERE r.consumer = c.name AND t.id <= r.through_timer
                  AND (t.type GLOB r.route OR t.type || char(31) || t.aggregate_type = r.route)) AS has_lost_route,
       EXISTS (SELECT 1 FROM outlog_routes r WHERE r.consumer = c.name AND t.id <= r.after_timer AND r.route <> '*'
                  AND (t.type GLOB r.route OR t.type || char(31) || t.aggregate_type = r.route)
                  AND r.route IN (SELECT value FROM json_each(c.types))) AS has_gained_route,
       coalesce(json_extract(origin.value, '$.name'), json_extract(c.names, '$[0]'), c.name) AS origin,
       t.id <= coalesce(json_extract(origin.value, '$.timers_after'), c.timers_after) AS is_skipped
  FROM outlog_timers t CROSS JOIN outlog_consumers c
  LEFT JOIN json_each(c.origins) origin ON origin.key = (
       SELECT min(e.key) FROM json_each(c.origins) e WHERE NOT EXISTS (
              SELECT 1 FROM json_each(e.value, '$.routes') r
               WHERE NOT (t.type GLOB r.value OR t.type || char(31) || t.aggregate_type = r.value)));

CREATE VIEW outlog_timer_exceptions AS
SELECT id, event_id, consumer, CASE
       WHEN NOT is_skipped THEN 'route removed'
       WHEN has_route AND NOT EXISTS (
            SELECT 1 FROM outlog_timer_readers other
             WHERE other.id = own.id AND (other.has_route OR other.has_lost_route) AND NOT other.is_skipped)
       THEN 'route absent' END AS set_aside
  FROM outlog_timer_readers own
 WHERE CASE
       WHEN has_route THEN is_skipped
       WHEN has_lost_route THEN is_skipped OR NOT EXISTS (
            SELECT 1 FROM outlog_timer_readers other
             WHERE other.id = own.id AND other.has_route AND NOT other.is_skipped
               AND (other.has_gained_route OR other.origin = own.origin))
       END;

-- +goose StatementBegin
CREATE TRIGGER outlog_timer_exceptions_insert INSTEAD OF INSERT ON outlog_timer_exceptions
BEGIN
    UPDATE outlog_consumers SET ahead_through = (SELECT max(position) FROM outbox) WHERE name = NEW.consumer;
    INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
    SELECT NEW.consumer, event_id, position, -1 FROM outbox WHERE NEW.set_aside IS NULL AND event_id = NEW.event_id
    ON CONFLICT DO NOTHING;
    INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, set_aside, last_error,
                               fingerprint, failed_at, parked_at, route)
    SELECT c.name, event_id, o.position, aggregate_type, aggregate_id, 'dead', NEW.set_aside,
           iif(NEW.set_aside = 'route absent', 'the event was set before this target began, and no other takes it',
           'the type ' || type || ' was removed before this delayed event was due; it is kept until that type returns'),
           lower(hex(type)) || iif(NEW.set_aside = 'route absent', '00', ''), o.created_at, o.created_at,
           iif(c.apply_types = '', NULL, 'do')
      FROM outbox o, outlog_consumers c
     WHERE NEW.set_aside IS NOT NULL AND event_id = NEW.event_id AND c.name = NEW.consumer
    ON CONFLICT DO NOTHING;
END;
-- +goose StatementEnd
