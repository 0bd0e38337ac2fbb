package outlogtest_test

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

func TestDeployMigratesOnceAndReplacesTheSetup(t *testing.T) {
	var started []string
	release := func(name string, files fstest.MapFS) []outlogtest.Option {
		return []outlogtest.Option{
			outlogtest.With(node.Options{NoBroker: true, Migrations: []store.Migrations{{Table: "app", FS: files}}}),
			outlogtest.Schema(`INSERT INTO notes (text) VALUES ('` + name + `')`),
			outlogtest.Setup(func(*node.Node) error {
				started = append(started, name)
				return nil
			}),
		}
	}
	create := &fstest.MapFile{Data: []byte("-- +goose Up\nCREATE TABLE notes (text);")}
	alter := &fstest.MapFile{Data: []byte("-- +goose Up\nALTER TABLE notes ADD mark DEFAULT '!';")}
	old, next := release("old", fstest.MapFS{"1_a.sql": create}), release("next", fstest.MapFS{"1_a.sql": create, "2_b.sql": alter})

	n := outlogtest.New(t, old...)
	n.Deploy(t.Context(), next...)
	n.Reopen(t.Context())
	n.Deploy(t.Context(), old...)

	var notes string
	require.NoError(t, n.Store().Reader().QueryRow(`SELECT group_concat(text || mark) FROM notes`).Scan(&notes))
	require.Equal(t, "old!,next!", notes)
	require.Equal(t, []string{"old", "next", "next", "old"}, started)
}
