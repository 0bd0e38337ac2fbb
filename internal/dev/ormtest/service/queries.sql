-- name: Reserve :exec
INSERT INTO reservations (order_id, qty) VALUES (?, ?);
