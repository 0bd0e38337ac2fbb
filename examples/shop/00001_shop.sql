-- +goose Up
CREATE TABLE orders (id TEXT PRIMARY KEY, qty INTEGER, status TEXT DEFAULT 'placed');
CREATE TABLE reservations (id TEXT PRIMARY KEY, reserved INTEGER, position INTEGER);
