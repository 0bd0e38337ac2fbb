-- +goose Up

ALTER TABLE outlog_consumers ADD COLUMN retired_at TEXT NOT NULL DEFAULT '{}';

-- +goose Down
SELECT 'the log is not taken down';
