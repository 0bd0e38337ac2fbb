-- +goose Up

-- schema.sql explains the table.
CREATE TABLE outlog_fields (
    id INTEGER PRIMARY KEY,
    aggregate_type TEXT NOT NULL,
    type TEXT NOT NULL,
    schema_version INTEGER NOT NULL,
    go_type TEXT NOT NULL,
    fields TEXT NOT NULL,
    first_after INTEGER NOT NULL,
    resumed_after INTEGER NOT NULL,
    UNIQUE (aggregate_type, type, schema_version, go_type, fields)
) STRICT;

-- time_form gets a third value. Without writable_schema, DROP COLUMN fails if any view of the application is broken.
ALTER TABLE outlog_meta ADD COLUMN old_time_form TEXT;
UPDATE outlog_meta SET old_time_form = time_form;
PRAGMA writable_schema = ON;
ALTER TABLE outlog_meta DROP COLUMN time_form;
ALTER TABLE outlog_meta ADD COLUMN time_form TEXT NOT NULL DEFAULT 'driver'
    CONSTRAINT outlog_meta_time_form CHECK (time_form = 'driver' OR time_form = 'sqlite' OR time_form = 'utc');
UPDATE outlog_meta SET time_form = old_time_form;
ALTER TABLE outlog_meta DROP COLUMN old_time_form;
PRAGMA writable_schema = RESET;
