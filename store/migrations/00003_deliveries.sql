-- +goose Up

ALTER TABLE outlog_consumers ADD COLUMN nudged_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_consumers ADD COLUMN ahead_through INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_consumers ADD COLUMN resendable INTEGER NOT NULL DEFAULT 0 CONSTRAINT outlog_consumers_resendable CHECK (resendable IN (0, 1));

ALTER TABLE outlog_parked ADD COLUMN failing_since INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_parked ADD COLUMN cause TEXT NOT NULL DEFAULT '' CONSTRAINT outlog_parked_cause CHECK (cause = '' OR cause = 'failed' OR cause = 'outage' OR cause = 'throttled' OR cause = 'later');
ALTER TABLE outlog_parked ADD COLUMN status INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_parked ADD COLUMN duration_us INTEGER NOT NULL DEFAULT 0;
UPDATE outlog_parked SET failing_since = parked_at, cause = 'failed'
 WHERE state <> 'dead' AND attempts > 0 OR state = 'delayed' AND next_attempt_at IS NULL;
CREATE INDEX outlog_parked_failing ON outlog_parked (consumer, failing_since) WHERE failing_since > 0;
CREATE INDEX outlog_parked_waiting ON outlog_parked (consumer, state, position) WHERE state = 'retrying' OR state = 'blocked' OR state = 'delayed';

CREATE TABLE outlog_attempts_old AS SELECT * FROM outlog_attempts;
UPDATE sqlite_sequence SET name = 'outlog_attempts_kept' WHERE name = 'outlog_attempts';
DROP TABLE outlog_attempts;
CREATE TABLE outlog_attempts (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    consumer TEXT NOT NULL DEFAULT '',
    event_id TEXT NOT NULL DEFAULT '',
    position INTEGER NOT NULL DEFAULT 0,
    attempt INTEGER NOT NULL DEFAULT 0,
    outcome TEXT NOT NULL CONSTRAINT outlog_attempts_outcome CHECK (outcome IN ('failed', 'redriven', 'retried', 'resent', 'discarded', 'reset', 'paused', 'resumed', 'removed', 'started', 'stopped', 'trouble', 'recovered', 'notified')),
    error TEXT NOT NULL DEFAULT '',
    stack TEXT NOT NULL DEFAULT '',
    at INTEGER NOT NULL,
    payload BLOB,
    status INTEGER NOT NULL DEFAULT 0,
    duration_us INTEGER NOT NULL DEFAULT 0,
    actor TEXT NOT NULL DEFAULT '',
    events INTEGER NOT NULL DEFAULT 0,
    part_of INTEGER NOT NULL DEFAULT 0
) STRICT;
UPDATE sqlite_sequence SET name = 'outlog_attempts' WHERE name = 'outlog_attempts_kept';
INSERT INTO outlog_attempts (id, consumer, event_id, position, attempt, outcome, error, stack, at, payload)
SELECT id, consumer, event_id, position, attempt, outcome, error, stack, at, payload FROM outlog_attempts_old;
DROP TABLE outlog_attempts_old;
CREATE INDEX outlog_attempts_event ON outlog_attempts (consumer, event_id);
CREATE INDEX outlog_attempts_corrected ON outlog_attempts (consumer, position) WHERE payload IS NOT NULL;
CREATE INDEX outlog_attempts_history ON outlog_attempts (id) WHERE outcome <> 'failed' AND (outcome <> 'reset' OR event_id = '') AND part_of = 0;

CREATE TABLE outlog_responses (
    consumer TEXT NOT NULL,
    failed INTEGER NOT NULL CONSTRAINT outlog_responses_failed CHECK (failed IN (0, 1)),
    seq INTEGER NOT NULL,
    event_id TEXT NOT NULL,
    position INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    status INTEGER NOT NULL,
    duration_us INTEGER NOT NULL,
    answer TEXT NOT NULL,
    at INTEGER NOT NULL,
    PRIMARY KEY (consumer, failed, seq)
) STRICT, WITHOUT ROWID;

CREATE TABLE outlog_progress (
    consumer TEXT NOT NULL PRIMARY KEY,
    succeeded_at INTEGER NOT NULL,
    failing_since INTEGER NOT NULL,
    last_at INTEGER NOT NULL,
    last_failed INTEGER NOT NULL CONSTRAINT outlog_progress_last_failed CHECK (last_failed IN (0, 1)),
    last_status INTEGER NOT NULL,
    last_duration_us INTEGER NOT NULL,
    last_answer TEXT NOT NULL,
    next_probe_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE TABLE outlog_minutes (
    consumer TEXT NOT NULL,
    minute INTEGER NOT NULL,
    delivered INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    PRIMARY KEY (consumer, minute)
) STRICT, WITHOUT ROWID;

-- +goose Down
SELECT 'the log is not taken down';
