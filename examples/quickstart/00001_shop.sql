-- 00001_shop.sql
-- +goose Up
CREATE TABLE orders (id TEXT PRIMARY KEY, qty INTEGER);
CREATE TABLE reservations (order_id TEXT PRIMARY KEY, qty INTEGER);
