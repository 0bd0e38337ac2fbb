-- +goose Up

DROP TABLE capture_chunks;
DROP INDEX capture_rows_id;
ALTER TABLE capture_rows RENAME TO capture_rows_by_chunk;

CREATE TABLE capture_rows (
    source INTEGER NOT NULL,
    position BLOB NOT NULL,
    id TEXT NOT NULL,
    layout INTEGER NOT NULL,
    data BLOB NOT NULL,
    PRIMARY KEY (source, position, id)
) STRICT, WITHOUT ROWID;

-- An integer key is mostly the rowid. The next scan finds the other rows by their ids, and corrects
-- a wrong position, without events.
INSERT INTO capture_rows (source, position, id, layout, data)
SELECT source, iif(number >= 0 AND CAST(number AS TEXT) = id AND substr(data, 1, 1) = CAST('i' AS BLOB), unhex(printf('%x%0*x', 128 + size, 2 * size, number)), x''), id, layout, data
FROM (SELECT *, CAST(id AS INTEGER) AS number, (length(printf('%x', CAST(id AS INTEGER))) + 1) / 2 AS size FROM capture_rows_by_chunk);

DROP TABLE capture_rows_by_chunk;
CREATE UNIQUE INDEX capture_rows_id ON capture_rows (source, id);

ALTER TABLE capture_tables ADD COLUMN rows_before INTEGER NOT NULL DEFAULT 0;
ALTER TABLE capture_tables ADD COLUMN app_file TEXT NOT NULL DEFAULT '';
UPDATE capture_tables SET rows_before = row_count;

-- +goose Down
SELECT 'the intake is not taken down';
