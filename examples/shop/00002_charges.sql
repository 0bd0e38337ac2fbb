-- +goose Up
ALTER TABLE orders ADD COLUMN charge_id TEXT;
