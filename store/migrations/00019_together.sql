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
