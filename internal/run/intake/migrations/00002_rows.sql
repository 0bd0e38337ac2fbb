-- +goose Up

ALTER TABLE intake_sources ADD COLUMN id INTEGER NOT NULL DEFAULT 0;
ALTER TABLE intake_sources ADD COLUMN label TEXT NOT NULL DEFAULT '';
ALTER TABLE intake_sources ADD COLUMN relative TEXT NOT NULL DEFAULT '';
ALTER TABLE intake_sources ADD COLUMN layout TEXT NOT NULL DEFAULT '';
ALTER TABLE intake_sources ADD COLUMN keep INTEGER NOT NULL DEFAULT 0;
ALTER TABLE intake_sources ADD COLUMN log_file TEXT NOT NULL DEFAULT '';
ALTER TABLE intake_sources ADD COLUMN awaited_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE intake_sources ADD COLUMN skip_through INTEGER NOT NULL DEFAULT 0;
ALTER TABLE intake_sources ADD COLUMN legacy_through INTEGER NOT NULL DEFAULT 0;
ALTER TABLE intake_sources ADD COLUMN legacy_head INTEGER NOT NULL DEFAULT 0;
UPDATE intake_sources SET id = (SELECT count(*) FROM intake_sources s WHERE s.name <= intake_sources.name),
    legacy_through = number, legacy_head = coalesce((SELECT max(position) FROM outbox), 0);

CREATE INDEX intake_known_key ON intake_known (substr(event_id, 7));
CREATE INDEX intake_held_open ON intake_held (state, source, id) WHERE state IN ('dead', 'retrying');
CREATE INDEX intake_held_unsettled ON intake_held (source) WHERE state = 'discarded' AND length(row) > 0;

CREATE TABLE intake_imported (
    key INTEGER NOT NULL,
    scope INTEGER NOT NULL,
    content INTEGER NOT NULL,
    event_id BLOB CONSTRAINT intake_imported_event_id CHECK (length(event_id) = 16),
    PRIMARY KEY (key, scope, content)
) STRICT, WITHOUT ROWID;

CREATE TABLE intake_rows (
    source INTEGER NOT NULL,
    number INTEGER NOT NULL,
    mark INTEGER,
    content INTEGER,
    event_id TEXT NOT NULL,
    PRIMARY KEY (source, number)
) STRICT, WITHOUT ROWID;

-- +goose Down
SELECT 'the intake is not taken down';
