-- +goose Up

ALTER TABLE intake_imported ADD COLUMN read_s INTEGER;

CREATE TABLE intake_undated (
    read_s INTEGER NOT NULL
) STRICT;
INSERT INTO intake_undated (read_s) VALUES (unixepoch());

-- +goose Down
SELECT 'the intake is not taken down';
