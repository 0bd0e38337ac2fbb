package store_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

func TestStatementWhoseJournalOutgrowsTheMemory(t *testing.T) {
	db := openWithTable(t, store.Options{})

	require.NoError(t, execInUpdate(t, db, `
		CREATE TABLE notes (text NOT NULL);
		WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1000)
		INSERT INTO notes SELECT zeroblob(1000) FROM numbers;
		UPDATE notes SET text = randomblob(1000)`))
}
