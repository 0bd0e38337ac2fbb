-- +goose Up

ALTER TABLE orders ADD COLUMN overdue INTEGER NOT NULL DEFAULT 0; -- 1 if the order was still open at its deadline
