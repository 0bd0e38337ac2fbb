-- +goose Up

-- Finds an order's notifications, also after its events were pruned.
CREATE INDEX notifications_order ON notifications (order_id);

-- +goose Down
DROP INDEX notifications_order;
