-- +goose Up

-- Until now, outlog read some of its state from the history, and from the texts of reasons. This migration reads them
-- once. schema.sql explains the tables and columns.
--
-- Tables are rebuilt through a copy. RENAME and DROP COLUMN fail if any view of the application is broken.

-- 1. Discards and corrected payloads.

CREATE TABLE outlog_discards (
    consumer TEXT NOT NULL,
    event_id TEXT NOT NULL,
    position INTEGER NOT NULL,
    kind TEXT NOT NULL,
    at INTEGER NOT NULL,
    reacted INTEGER,
    PRIMARY KEY (consumer, event_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX outlog_discards_expiring ON outlog_discards (at) WHERE kind <> 'discarded';

INSERT OR REPLACE INTO outlog_discards (consumer, event_id, position, kind, at, reacted)
SELECT consumer, event_id, position, iif(part_of = -1, 'automatic', 'discarded'), at, reacted FROM outlog_attempts
 WHERE outcome = 'discarded' AND event_id <> '' AND consumer <> ''
 ORDER BY id;

CREATE TABLE outlog_corrections (
    position INTEGER NOT NULL,
    consumer TEXT NOT NULL,
    payload BLOB NOT NULL,
    PRIMARY KEY (position, consumer)
) STRICT;

INSERT OR REPLACE INTO outlog_corrections (position, consumer, payload)
SELECT position, consumer, payload FROM outlog_attempts WHERE payload IS NOT NULL ORDER BY id;

CREATE TABLE outlog_cancellations (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    consumer TEXT NOT NULL,
    event_id TEXT NOT NULL,
    reason TEXT NOT NULL,
    actor TEXT NOT NULL,
    via TEXT NOT NULL,
    UNIQUE (event_id, consumer)
) STRICT;
CREATE INDEX outlog_cancellations_consumer ON outlog_cancellations (consumer);

-- 2. Requests for a delivery. Their order among resets and successions followed from the ids of the history.

CREATE TABLE outlog_delivery_requests (
    position INTEGER NOT NULL,
    consumer TEXT NOT NULL,
    kind TEXT NOT NULL,
    at INTEGER NOT NULL,
    last_reset INTEGER NOT NULL,
    last_succession INTEGER NOT NULL,
    PRIMARY KEY (position, consumer, kind)
) STRICT, WITHOUT ROWID;

INSERT OR REPLACE INTO outlog_delivery_requests (position, consumer, kind, at, last_reset, last_succession)
SELECT o.position, h.consumer,
       iif(h.outcome = 'retried' AND instr(h.error, 'ended the worker''s lease') = 1, 'revoked', h.outcome), h.at,
       coalesce((SELECT max(id) FROM outlog_requests WHERE argument ->> 'history' < h.id), 0),
       coalesce((SELECT max(id) FROM outlog_successions WHERE through_history < h.id), 0)
  FROM outlog_attempts h CROSS JOIN outbox o ON o.event_id = h.event_id
 WHERE h.consumer <> ''
   AND (h.outcome IN ('redriven', 'retried', 'resent') AND h.error <> 'the pause has ended'
        OR h.outcome = 'reset' AND o.position IN (SELECT last_position FROM outlog_schedules))
 ORDER BY h.id;

CREATE TABLE outlog_successions_old AS SELECT * FROM outlog_successions;
DROP TABLE outlog_successions;
CREATE TABLE outlog_successions (
    id INTEGER PRIMARY KEY,
    tenant TEXT NOT NULL,
    through_position INTEGER NOT NULL
) STRICT;
INSERT INTO outlog_successions SELECT id, tenant, through_position FROM outlog_successions_old;
DROP TABLE outlog_successions_old;

-- 3. Waits that a handler or a receiver has asked for.

ALTER TABLE outlog_parked ADD COLUMN wait_requested INTEGER NOT NULL DEFAULT 0;
UPDATE outlog_parked SET wait_requested = 1
 WHERE state IN ('retrying', 'delayed') AND cause IN ('later', 'throttled') AND delay_us > 0;

-- 4. Pauses. The reason of a copy's pause ends with the absolute path of its original. It is an operator's own text if
-- the history says so, and outlog has not written those words before.

DROP TRIGGER IF EXISTS outlog_consumers_paused;
DROP TRIGGER IF EXISTS outlog_consumers_removed;

ALTER TABLE outlog_consumers ADD COLUMN paused_by TEXT NOT NULL DEFAULT '';
ALTER TABLE outlog_consumers ADD COLUMN copy_of TEXT NOT NULL DEFAULT '';
ALTER TABLE outlog_consumers ADD COLUMN resumed_at INTEGER NOT NULL DEFAULT 0;

UPDATE outlog_consumers SET copy_of = CASE
       WHEN instr(paused_reason, '; copied from ') THEN substr(paused_reason, instr(paused_reason, '; copied from ') + 14)
       WHEN instr(paused_reason, 'copied from ') THEN substr(paused_reason, instr(paused_reason, 'copied from ') + 12)
       ELSE '' END
 WHERE paused;

UPDATE outlog_consumers SET copy_of = ''
 WHERE copy_of <> '' AND (NOT (copy_of GLOB '[/\]*' OR copy_of GLOB '[A-Za-z]:[/\]*') OR EXISTS (
       SELECT 1 FROM outlog_attempts
        WHERE consumer = name AND event_id = '' AND outcome = 'paused' AND via <> '' AND error = paused_reason)
   AND NOT EXISTS (
       SELECT 1 FROM outlog_attempts
        WHERE consumer = name AND event_id = '' AND outcome = 'paused' AND via = '' AND error = 'copied from ' || copy_of));

UPDATE outlog_consumers SET paused_by = CASE
       WHEN copy_of <> '' AND paused_reason = 'copied from ' || copy_of THEN 'copy'
       WHEN EXISTS (SELECT 1 FROM outlog_attempts
                     WHERE consumer = name AND event_id = '' AND outcome = 'paused' AND via <> '' AND error = paused_reason
                       AND at >= paused_at) THEN 'operator'
       WHEN paused_reason = 'answered 410 Gone' THEN 'receiver'
       WHEN paused_reason GLOB 'it has taken over work from *, whose pending reset does not cover it' THEN 'missed reset'
       WHEN may_be_renamed OR paused_reason GLOB 'it has taken over paused work from *' THEN 'release'
       ELSE 'operator' END
 WHERE paused;

UPDATE outlog_consumers SET resumed_at = coalesce((
       SELECT max(at) FROM outlog_attempts WHERE consumer = name AND event_id = '' AND outcome = 'resumed'), 0);

-- 5. What the health checks read: the starts of the process, and the open incidents.

CREATE TABLE outlog_starts (
    id INTEGER PRIMARY KEY,
    started_at INTEGER NOT NULL,
    stopped_at INTEGER
) STRICT;

INSERT INTO outlog_starts (started_at, stopped_at)
SELECT at, iif(next_outcome = 'stopped', next_at, NULL)
  FROM (SELECT id, at, outcome, lead(outcome) OVER (ORDER BY id) AS next_outcome, lead(at) OVER (ORDER BY id) AS next_at
          FROM outlog_attempts WHERE consumer = '' AND event_id = '' AND outcome IN ('started', 'stopped'))
 WHERE outcome = 'started'
 ORDER BY id;

CREATE TABLE outlog_incidents (
    incident TEXT NOT NULL PRIMARY KEY,
    since INTEGER NOT NULL,
    notified INTEGER NOT NULL
) STRICT;

INSERT INTO outlog_incidents (incident, since, notified)
SELECT incident, at, last_id < (
       SELECT coalesce(max(id), 0) FROM outlog_attempts WHERE consumer = '' AND event_id = '' AND outcome = 'notified')
  FROM (SELECT max(id) AS last_id, incident, at, outcome FROM outlog_attempts
         WHERE outcome IN ('trouble', 'recovered') AND incident <> '' GROUP BY incident)
 WHERE outcome = 'trouble'
 ORDER BY last_id;

-- The first versions saved no state of the health checks. Their last alarm is still owed an all-clear.
INSERT OR IGNORE INTO outlog_health (id, state)
SELECT 1, '{"told":{"earlier|":{}}}'
 WHERE NOT EXISTS (SELECT 1 FROM outlog_incidents WHERE notified)
   AND (SELECT error NOT IN ('Events are flowing.', 'Events move.') FROM outlog_attempts
         WHERE consumer = '' AND event_id = '' AND outcome = 'notified' ORDER BY id DESC LIMIT 1);

-- 6. The history takes any verb, and its entries do not change.

CREATE TABLE outlog_attempts_old AS SELECT * FROM outlog_attempts;
UPDATE sqlite_sequence SET name = 'outlog_attempts_kept' WHERE name = 'outlog_attempts';
DROP TABLE outlog_attempts;
CREATE TABLE outlog_attempts (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    consumer TEXT NOT NULL DEFAULT '',
    event_id TEXT NOT NULL DEFAULT '',
    position INTEGER NOT NULL DEFAULT 0,
    attempt INTEGER NOT NULL DEFAULT 0,
    outcome TEXT NOT NULL,
    error TEXT NOT NULL DEFAULT '',
    stack TEXT NOT NULL DEFAULT '',
    at INTEGER NOT NULL,
    payload BLOB,
    status INTEGER NOT NULL DEFAULT 0,
    duration_us INTEGER NOT NULL DEFAULT 0,
    actor TEXT NOT NULL DEFAULT '',
    events INTEGER NOT NULL DEFAULT 0,
    part_of INTEGER NOT NULL DEFAULT 0,
    incident TEXT NOT NULL DEFAULT '',
    request TEXT NOT NULL DEFAULT '',
    via TEXT NOT NULL DEFAULT ''
) STRICT;
UPDATE sqlite_sequence SET name = 'outlog_attempts' WHERE name = 'outlog_attempts_kept';

INSERT INTO outlog_attempts (id, consumer, event_id, position, attempt, outcome, error, stack, at, payload, status,
                             duration_us, actor, events, part_of, incident, request, via)
SELECT id, consumer, event_id, position, attempt, outcome, error, stack, at, payload, status,
       duration_us, actor, events, part_of, incident, request, via
  FROM outlog_attempts_old;
DROP TABLE outlog_attempts_old;

-- The entry of an action on many events gets the position of the first, whose entry follows it.
UPDATE outlog_attempts AS summary SET position = coalesce((
       SELECT position FROM outlog_attempts WHERE id = summary.id + 1 AND part_of = summary.id), 0)
 WHERE events > 0;

-- Undoing a discard changed its entry to a reset. A discard of one event also left an entry without the event's id,
-- which `outlog history` continues to show.
UPDATE outlog_attempts
   SET outcome = 'discarded', error = substr(error, instr(error, 'discarded: ') + 11), part_of = iif(part_of = 0, -2, part_of)
 WHERE outcome = 'reset' AND event_id <> '' AND (error GLOB 'discarded: *' OR error GLOB 'consumer removed: discarded: *');

UPDATE outlog_attempts SET outcome = CASE
       WHEN outcome = 'retried' AND event_id <> '' THEN 'sent_early'
       WHEN outcome = 'resent' AND error GLOB 'schedule *' THEN 'run_now'
       WHEN outcome = 'resent' AND error GLOB 'captured table *' THEN 'snapshot'
       WHEN outcome = 'resumed' THEN 'accepted'
       WHEN outcome = 'recovered' AND incident = '' THEN 'log_replaced'
       ELSE outcome END
 WHERE consumer = '' AND outcome IN ('retried', 'resent', 'resumed', 'recovered');

CREATE INDEX outlog_attempts_event ON outlog_attempts (consumer, event_id);
CREATE INDEX outlog_attempts_corrected ON outlog_attempts (position) WHERE payload IS NOT NULL;
CREATE INDEX outlog_attempts_history ON outlog_attempts (id)
    WHERE outcome <> 'failed' AND (outcome <> 'reset' OR event_id = '') AND part_of = 0;
CREATE INDEX outlog_attempts_continued ON outlog_attempts (part_of) WHERE part_of > 0 AND event_id = '';

-- +goose StatementBegin
CREATE TRIGGER outlog_attempts_no_update
BEFORE UPDATE OF event_id, position, attempt, outcome, actor, via, events, part_of ON outlog_attempts
BEGIN
    SELECT RAISE(ABORT, 'outlog: the history is append-only');
END;
-- +goose StatementEnd

DROP TRIGGER IF EXISTS outlog_meta_pruned_own;

-- +goose StatementBegin
CREATE TRIGGER outlog_meta_pruned_own AFTER UPDATE OF pruned_through ON outlog_meta
BEGIN
    UPDATE outlog_subscriber SET pruned_own = coalesce((
           SELECT max(o.position) FROM outbox o
            WHERE o.position > OLD.pruned_through AND o.position <= NEW.pruned_through
              AND instr(o.aggregate_id, char(30) || 'from ') = 0
              AND NOT EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = 'relay' AND event_id = o.event_id)
              AND NOT EXISTS (SELECT 1 FROM outlog_discards WHERE consumer = 'relay' AND event_id = o.event_id)
           ), pruned_own);
END;
-- +goose StatementEnd

CREATE TABLE outlog_failing_tenants (
    consumer TEXT NOT NULL,
    prefix TEXT NOT NULL,
    failing_since INTEGER NOT NULL,
    overtaken INTEGER NOT NULL DEFAULT 0 CONSTRAINT outlog_failing_tenants_overtaken CHECK (overtaken IN (0, 1)),
    down INTEGER NOT NULL DEFAULT 0 CONSTRAINT outlog_failing_tenants_down CHECK (down IN (0, 1)),
    PRIMARY KEY (consumer, prefix)
) STRICT, WITHOUT ROWID;

ALTER TABLE outlog_consumers ADD COLUMN has_tenants INTEGER NOT NULL DEFAULT 0;
