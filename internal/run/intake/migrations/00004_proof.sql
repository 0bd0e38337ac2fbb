-- +goose Up

ALTER TABLE intake_sources ADD COLUMN listed INTEGER NOT NULL DEFAULT 1;
ALTER TABLE intake_sources ADD COLUMN timed_since INTEGER NOT NULL DEFAULT 0;
UPDATE intake_sources SET timed_since = CAST(unixepoch('subsec') * 1000 AS INTEGER);

ALTER TABLE intake_imported ADD COLUMN created_at INTEGER;

ALTER TABLE intake_rows ADD COLUMN position INTEGER;
UPDATE intake_rows SET position = (SELECT o.position FROM outbox o WHERE o.event_id = intake_rows.event_id);

CREATE TABLE intake_offered (
    relay TEXT CONSTRAINT intake_offered_relay UNIQUE,
    after INTEGER NOT NULL,
    through INTEGER
) STRICT;
INSERT INTO intake_offered (relay, after) SELECT name, 0 FROM outlog_relay WHERE position > 0;

-- +goose StatementBegin
CREATE TRIGGER intake_target_removed AFTER DELETE ON outlog_consumers BEGIN
    INSERT INTO intake_offered (after, through)
    VALUES (OLD.start_position, coalesce((SELECT min(min(position) - 1, OLD.position) FROM outlog_parked WHERE consumer = OLD.name), OLD.position));
END;
-- +goose StatementEnd

-- +goose Down
SELECT 'the intake is not taken down';
