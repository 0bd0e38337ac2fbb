-- +goose Up

ALTER TABLE outlog_consumers ADD COLUMN checkpoint INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_progress ADD COLUMN gap_us INTEGER NOT NULL DEFAULT 0;

-- +goose Down
SELECT 'the log is not taken down';
