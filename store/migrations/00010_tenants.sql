-- +goose Up

ALTER TABLE outlog_progress ADD COLUMN next_token_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_progress ADD COLUMN limit_met_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_progress ADD COLUMN limit_per_second REAL NOT NULL DEFAULT 0;

CREATE TABLE outlog_successions (
    id INTEGER PRIMARY KEY,
    tenant TEXT NOT NULL,
    through_position INTEGER NOT NULL,
    through_history INTEGER NOT NULL
) STRICT;

-- +goose Down
SELECT 'the log is not taken down';
