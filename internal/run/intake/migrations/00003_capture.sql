-- +goose Up

CREATE TABLE capture_tables (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL COLLATE NOCASE CONSTRAINT capture_tables_name UNIQUE,
    event_name TEXT NOT NULL,
    listed INTEGER NOT NULL DEFAULT 1,
    log_file TEXT NOT NULL DEFAULT '',
    all_columns TEXT,
    layouts TEXT NOT NULL DEFAULT '[]',
    first_scan TEXT CONSTRAINT capture_tables_first_scan CHECK (first_scan IN ('skip', 'snapshot', 'created', 'done')),
    begun_at INTEGER NOT NULL DEFAULT 0,
    row_count INTEGER NOT NULL DEFAULT 0,
    schema_version INTEGER,
    scanned_at INTEGER NOT NULL DEFAULT 0,
    scan_micros INTEGER NOT NULL DEFAULT 0,
    state TEXT NOT NULL DEFAULT 'starting',
    reason TEXT NOT NULL DEFAULT '',
    held INTEGER NOT NULL DEFAULT 0,
    accepted INTEGER NOT NULL DEFAULT 0,
    resend_after TEXT
) STRICT;

CREATE TABLE capture_rows (
    source INTEGER NOT NULL,
    chunk INTEGER NOT NULL,
    id TEXT NOT NULL,
    layout INTEGER NOT NULL,
    data BLOB NOT NULL,
    PRIMARY KEY (source, chunk, id)
) STRICT, WITHOUT ROWID;

CREATE UNIQUE INDEX capture_rows_id ON capture_rows (source, id);

CREATE TABLE capture_chunks (
    source INTEGER NOT NULL,
    chunk INTEGER NOT NULL,
    hash BLOB,
    PRIMARY KEY (source, chunk)
) STRICT, WITHOUT ROWID;

-- +goose Down
SELECT 'the intake is not taken down';
