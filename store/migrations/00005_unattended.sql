-- +goose Up

CREATE TABLE outlog_pruned_times (
    through INTEGER PRIMARY KEY,
    newest_at INTEGER NOT NULL
) STRICT;
INSERT INTO outlog_pruned_times (through, newest_at)
SELECT pruned_through, CAST(unixepoch('subsec') * 1000000 AS INTEGER) FROM outlog_meta WHERE pruned_through > 0;

ALTER TABLE outlog_attempts ADD COLUMN incident TEXT NOT NULL DEFAULT '';
ALTER TABLE outlog_minutes ADD COLUMN delay_s INTEGER NOT NULL DEFAULT 0;

-- +goose Down
SELECT 'the log is not taken down';
