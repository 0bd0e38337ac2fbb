-- +goose Up

-- The ledger entry of a timer has no position until the timer fires.

-- +goose StatementBegin
CREATE TRIGGER intake_timer_due AFTER INSERT ON outbox WHEN instr(NEW.headers, '"not_before"') BEGIN
    UPDATE intake_rows SET position = NEW.position WHERE event_id = NEW.event_id AND position IS NULL;
END;
-- +goose StatementEnd

DROP TRIGGER intake_held_left;

-- +goose StatementBegin
CREATE TRIGGER intake_held_left AFTER DELETE ON intake_held BEGIN
    UPDATE intake_rows SET position = coalesce((SELECT position FROM outbox WHERE event_id = OLD.event_id), 0)
        WHERE event_id = OLD.event_id AND position IS NULL
            AND NOT EXISTS (SELECT 1 FROM outlog_timers WHERE event_id = OLD.event_id AND NOT in_log);
END;
-- +goose StatementEnd

CREATE TABLE intake_rowless (
    event_id TEXT NOT NULL PRIMARY KEY
) STRICT, WITHOUT ROWID;

-- +goose StatementBegin
CREATE TRIGGER intake_timer_row_deleted AFTER DELETE ON intake_rows WHEN OLD.position IS NULL BEGIN
    INSERT INTO intake_rowless (event_id)
    SELECT event_id FROM outlog_timers WHERE event_id = OLD.event_id AND cancelled_at IS NULL
        AND event_id NOT IN (SELECT event_id FROM intake_rowless);
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_timer_row_replaced AFTER UPDATE OF event_id ON intake_rows
WHEN OLD.position IS NULL AND OLD.event_id <> NEW.event_id BEGIN
    INSERT INTO intake_rowless (event_id)
    SELECT event_id FROM outlog_timers WHERE event_id = OLD.event_id AND cancelled_at IS NULL
        AND event_id NOT IN (SELECT event_id FROM intake_rowless);
END;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE TRIGGER intake_timer_gone AFTER DELETE ON outlog_timers BEGIN
    UPDATE intake_rows SET position = 0
        WHERE OLD.cancelled_at IS NOT NULL AND event_id = OLD.event_id AND position IS NULL;
    DELETE FROM intake_rowless WHERE event_id = OLD.event_id;
END;
-- +goose StatementEnd

-- The own target of a schedule was offered none of the application's events.

DROP TRIGGER intake_target_removed;

-- +goose StatementBegin
CREATE TRIGGER intake_target_removed AFTER DELETE ON outlog_consumers
WHEN NOT instr(OLD.types, json_quote(OLD.name || char(31) || 'outlog_schedule'))
BEGIN
    INSERT INTO intake_offered (after, through)
    VALUES (OLD.start_position, coalesce((SELECT min(min(position) - 1, OLD.position) FROM outlog_parked
        WHERE consumer = OLD.name), OLD.position));
END;
-- +goose StatementEnd
