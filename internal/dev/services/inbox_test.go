package services

import (
	"crypto/rand"
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite" // the driver that outlog uses too

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// inbox is what a service would write without outlog: a JetStream pull consumer that commits each message's id
// together with its effect, and then acknowledges it.
type inbox struct {
	db                     *sql.DB
	insertID, insertEffect *sql.Stmt
}

// openInbox creates the database. Only with synchronous FULL does it lose no effect in a power cut, like
// a subscription, because the server does not repeat an acknowledged message.
func openInbox(b *testing.B, synchronous string) *inbox {
	db, err := sql.Open("sqlite", filepath.Join(b.TempDir(), "inbox.db")+"?_pragma=journal_mode(WAL)&_pragma=synchronous("+synchronous+")")
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, db.Close()) })
	db.SetMaxOpenConns(1)
	_, err = db.Exec(createEffects + `; CREATE TABLE inbox (id TEXT PRIMARY KEY) STRICT, WITHOUT ROWID`)
	require.NoError(b, err)

	in := &inbox{db: db}
	in.insertID, err = db.Prepare(`INSERT OR IGNORE INTO inbox VALUES (?)`)
	require.NoError(b, err)
	in.insertEffect, err = db.Prepare(insertEffect)
	require.NoError(b, err)
	return in
}

// consume applies a stream's messages until the benchmark ends. It calls afterCommit before each acknowledgement.
func (in *inbox) consume(b *testing.B, js jetstream.JetStream, stream string, afterCommit func() error) {
	reader, err := js.CreateConsumer(testkit.Limited(b), stream, jetstream.ConsumerConfig{Durable: rand.Text()})
	require.NoError(b, err)

	handle := func(msg jetstream.Msg) error {
		if err := in.apply(msg.Headers().Get("ce-id"), msg.Subject()); err != nil {
			return err
		}
		if err := afterCommit(); err != nil {
			return err
		}
		return msg.Ack()
	}
	consuming, err := reader.Consume(func(msg jetstream.Msg) {
		if err := handle(msg); err != nil {
			b.Error(err)
		}
	})
	require.NoError(b, err)
	b.Cleanup(func() {
		closed := consuming.Closed()
		consuming.Stop()
		<-closed
	})
}

func (in *inbox) apply(id, name string) error {
	tx, err := in.db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()

	inserted, err := store.Affected(tx.Stmt(in.insertID).Exec(id))
	if err != nil {
		return err
	}
	if inserted == 0 {
		return nil
	}
	if _, err := tx.Stmt(in.insertEffect).Exec(id, name); err != nil {
		return err
	}
	return tx.Commit()
}
