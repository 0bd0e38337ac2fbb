-- +goose Up

ALTER TABLE outlog_consumers ADD COLUMN names TEXT NOT NULL DEFAULT '[]';
ALTER TABLE outlog_consumers ADD COLUMN retired TEXT NOT NULL DEFAULT '{}';

-- +goose Down
SELECT 'the log is not taken down';
