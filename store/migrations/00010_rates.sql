-- +goose Up

ALTER TABLE outlog_progress ADD COLUMN next_token_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_progress ADD COLUMN limit_met_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_progress ADD COLUMN limit_per_second REAL NOT NULL DEFAULT 0;

-- +goose Down
SELECT 'the log is not taken down';
