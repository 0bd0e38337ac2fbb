-- +goose Up

ALTER TABLE intake_sources ADD COLUMN file TEXT NOT NULL DEFAULT '';

-- +goose Down
SELECT 'the intake is not taken down';
