-- +goose Up

ALTER TABLE intake_sources ADD COLUMN done INTEGER NOT NULL DEFAULT 0;
ALTER TABLE intake_sources ADD COLUMN stuck INTEGER NOT NULL DEFAULT 0;

-- +goose Down
SELECT 'the intake is not taken down';
