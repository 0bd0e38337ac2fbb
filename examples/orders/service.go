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
	n   Outlog
	log *slog.Logger
}

// New returns the service on n, whose store must have the Migrations. log receives
// the errors that are hidden from clients; nil discards them.
func New(n Outlog, log *slog.Logger) *Service {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Service{n: n, log: log}
}

//go:embed migrations/*.sql
var files embed.FS

// Migrations returns the service's tables.
func Migrations() store.Migrations {
	return store.Migrations{Table: "orders_migrations", FS: files, Dir: "migrations"}
}

// Receipt says what a request did.
type Receipt struct {
	OrderID  string `json:"order_id"` // ULID
	EventID  string `json:"event_id"` // ULID
	Position int64  `json:"position"` // of the event in the log
}
