-- +goose Up

CREATE TABLE capture_ids (
    source INTEGER NOT NULL,
    id TEXT NOT NULL,
    position BLOB NOT NULL,
    PRIMARY KEY (source, id, position)
) STRICT, WITHOUT ROWID;

INSERT INTO capture_ids (source, id, position) SELECT source, id, position FROM capture_rows ORDER BY source, id;
DROP INDEX capture_rows_id;

-- +goose Down
SELECT 'the intake is not taken down';
