-- +goose Up

ALTER TABLE outlog_attempts ADD COLUMN request TEXT NOT NULL DEFAULT '';
ALTER TABLE outlog_responses ADD COLUMN request TEXT NOT NULL DEFAULT '';

-- +goose Down
SELECT 'the log is not taken down';
