package outbox_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

func bytesWritten(t *testing.T) (written int) {
	text, err := os.ReadFile("/proc/self/io")
	if err != nil {
		t.Skip("the system does not count written bytes: ", err)
	}
	_, err = fmt.Sscanf(string(text), "rchar: %d\nwchar: %d", new(int), &written)
	require.NoError(t, err)
	return written
}

func TestLargeTransactionWritesNoStatementJournal(t *testing.T) {
	const count = 10_000
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Synchronous: "NORMAL"})
	require.NoError(t, err)
	defer db.Close()
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	events := make([]outbox.Event, count)
	for i := range events {
		events[i] = outbox.Event{AggregateType: "order", AggregateID: fmt.Sprintf("%026d", i), Type: "Placed", Data: strings.Repeat("x", 200)}
	}

	before := bytesWritten(t)
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := log.Append(t.Context(), tx, events...)
		return err
	}))

	require.Less(t, (bytesWritten(t)-before)/count, 2000, "the journal would add 17 KB")
}
