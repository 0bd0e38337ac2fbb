-- +goose Up

CREATE TABLE intake_closings (
    tenant TEXT NOT NULL PRIMARY KEY,
    file TEXT NOT NULL DEFAULT '',
    error TEXT NOT NULL DEFAULT ''
) STRICT, WITHOUT ROWID;

-- +goose Down
SELECT 'the intake is not taken down';
