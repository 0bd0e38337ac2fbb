package orders

import (
	"context"
	"embed"
	"log/slog"

	"outlog/outbox"
	"outlog/store"
)

// Outlog is the part of *node.Node that the service uses.
type Outlog interface {
	Update(ctx context.Context, fn func(tx *store.Tx) error) error
	Append(ctx context.Context, tx outbox.Execer, events ...outbox.Event) ([]outbox.Appended, error)
	WaitApplied(ctx context.Context, consumer string, position int64) error
	Store() *store.DB
}

// Service places, cancels and shows orders.
type Service struct {
	node Outlog
	log  *slog.Logger
}

// New returns a service that uses n, whose database must have the tables of Migrations.
// log receives the errors that are hidden from clients. If it is nil, they are discarded.
func New(n Outlog, log *slog.Logger) *Service {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Service{node: n, log: log}
}

//go:embed migrations/*.sql
var migrationFiles embed.FS

// Migrations returns the migrations that create the service's tables.
func Migrations() store.Migrations {
	return store.Migrations{Table: "orders_migrations", FS: migrationFiles, Dir: "migrations"}
}

// Receipt identifies the order and the event that a request has written.
type Receipt struct {
	OrderID  string `json:"order_id"` // ULID
	EventID  string `json:"event_id"` // ULID
	Position int64  `json:"position"` // position of the event in the log
}
