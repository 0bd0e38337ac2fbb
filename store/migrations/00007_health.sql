-- +goose Up

ALTER TABLE outlog_progress ADD COLUMN done INTEGER NOT NULL DEFAULT 0;

CREATE TABLE outlog_health (
    id INTEGER PRIMARY KEY CONSTRAINT outlog_health_id CHECK (id = 1),
    state TEXT NOT NULL
) STRICT;

-- +goose Down
SELECT 'the log is not taken down';
