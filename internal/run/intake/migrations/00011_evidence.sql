-- +goose Up

UPDATE outlog_consumers SET tally = (SELECT coalesce(sum(k.position * 1588635695 % 2147483647 * k.position % 1000000007 + 1), 0) FROM outlog_parked k WHERE consumer = name) - position;
UPDATE outlog_meta SET tally = (SELECT coalesce(sum(c.created_at % 1000000007 + 2 * c.generation + c.paused), 0) FROM outlog_consumers c)
    + (SELECT coalesce(sum(position * 1588635695 % 2147483647 * position % 1000000007 + 1), 0) FROM outlog_parked WHERE consumer IN ('relay', 'relay:upstream'));

UPDATE intake_rows AS r SET position = coalesce((SELECT position FROM outbox WHERE event_id = r.event_id), 0)
WHERE position IS NULL AND event_id <> '' AND NOT EXISTS (SELECT 1 FROM intake_held WHERE event_id = r.event_id);

-- +goose StatementBegin
CREATE TRIGGER intake_tally_parked AFTER INSERT ON outlog_parked BEGIN
    UPDATE outlog_consumers SET tally = tally + (NEW.position * 1588635695 % 2147483647 * NEW.position % 1000000007 + 1) WHERE name = NEW.consumer;
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_tally_unparked AFTER DELETE ON outlog_parked BEGIN
    UPDATE outlog_consumers SET tally = tally - (OLD.position * 1588635695 % 2147483647 * OLD.position % 1000000007 + 1) WHERE name = OLD.consumer;
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_tally_relay_parked AFTER INSERT ON outlog_parked WHEN NEW.consumer IN ('relay', 'relay:upstream') BEGIN
    UPDATE outlog_meta SET tally = tally + (NEW.position * 1588635695 % 2147483647 * NEW.position % 1000000007 + 1);
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_tally_relay_unparked AFTER DELETE ON outlog_parked WHEN OLD.consumer IN ('relay', 'relay:upstream') BEGIN
    UPDATE outlog_meta SET tally = tally - (OLD.position * 1588635695 % 2147483647 * OLD.position % 1000000007 + 1);
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_tally_cursor AFTER UPDATE OF position ON outlog_consumers WHEN NEW.position <> OLD.position BEGIN
    UPDATE outlog_consumers SET tally = tally + OLD.position - NEW.position WHERE name = NEW.name;
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_tally_added AFTER INSERT ON outlog_consumers BEGIN
    UPDATE outlog_consumers SET tally = (SELECT coalesce(sum(k.position * 1588635695 % 2147483647 * k.position % 1000000007 + 1), 0) FROM outlog_parked k WHERE consumer = NEW.name) - position
     WHERE name = NEW.name;
    UPDATE outlog_meta SET tally = tally + (NEW.created_at % 1000000007 + 2 * NEW.generation + NEW.paused);
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_tally_steered AFTER UPDATE OF created_at, generation, paused ON outlog_consumers BEGIN
    UPDATE outlog_meta SET tally = tally + (NEW.created_at % 1000000007 + 2 * NEW.generation + NEW.paused) - (OLD.created_at % 1000000007 + 2 * OLD.generation + OLD.paused);
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_tally_removed AFTER DELETE ON outlog_consumers BEGIN
    UPDATE outlog_meta SET tally = tally - (OLD.created_at % 1000000007 + 2 * OLD.generation + OLD.paused);
END;
-- +goose StatementEnd

CREATE INDEX intake_rows_eventless ON intake_rows (event_id) WHERE position IS NULL;

-- +goose StatementBegin
CREATE TRIGGER intake_held_left AFTER DELETE ON intake_held BEGIN
    UPDATE intake_rows SET position = coalesce((SELECT position FROM outbox WHERE event_id = OLD.event_id), 0) WHERE event_id = OLD.event_id AND position IS NULL;
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_pruning BEFORE UPDATE OF pruned_through ON outlog_meta
WHEN NEW.pruned_through - OLD.pruned_through > (SELECT count(*) FROM outbox WHERE position > OLD.pruned_through AND position <= NEW.pruned_through)
BEGIN
    SELECT RAISE(ABORT, 'outlog: the log has lost the event of a row; see outlog recover')
     WHERE EXISTS (SELECT 1 FROM intake_rows r WHERE position > OLD.pruned_through AND position <= NEW.pruned_through
                      AND NOT EXISTS (SELECT 1 FROM outbox o WHERE o.position = r.position));
END;
-- +goose StatementEnd

-- +goose Down
SELECT 'the intake is not taken down';
