package outlogtest_test

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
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

func TestHandlerIsThatOfTheLastSetup(t *testing.T) {
	setUp := func(context.Context, *node.Node) (http.Handler, error) { return http.NotFoundHandler(), nil }

	n := outlogtest.New(t, withoutBroker, outlogtest.Setup(setUp))
	require.HTTPStatusCode(t, n.Handler.ServeHTTP, http.MethodGet, "/", nil, http.StatusNotFound)

	n.Deploy(t.Context(), withoutBroker)
	require.Nil(t, n.Handler)
}

func TestStartWaitsForTheConsumers(t *testing.T) {
	ignore := func(context.Context, consumer.Event[int]) error { return nil }
	release := func(routes ...consumer.Route) []outlogtest.Option {
		return []outlogtest.Option{
			outlogtest.With(node.Options{NoBroker: true}),
			outlogtest.Handle(consumer.Options{Name: "jobs", Start: consumer.Now, Routes: routes}),
		}
	}
	first := release(jobRequested.Do(ignore))

	t.Run("the next release gets an unread event, and no time passes", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			startedAt := time.Now()
			n := outlogtest.New(t, first...)
			require.NoError(t, n.StopConsumer(t.Context(), "jobs"))
			n.MustAppend(jobRequested.Event("1", 0))

			n.Deploy(t.Context(), first...)

			require.Zero(t, time.Since(startedAt))
			n.Drain(t.Context())
			n.Applied("jobs", jobRequested.Event("1", 0))
		})
	})

	t.Run("a handler may wait until Deploy has returned", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			n := outlogtest.New(t, first...)
			n.MustAppend(jobRequested.Event("1", 0))
			deployed, startedAt := make(chan struct{}), time.Now()
			wait := jobRequested.Apply(func(context.Context, *store.Tx, consumer.Event[int]) error {
				<-deployed
				return nil
			})
			next := release(jobRequested.Do(ignore))
			for i := range 12 {
				next = append(next, withConsumer(fmt.Sprint("waiter-", i), wait))
			}

			n.Deploy(t.Context(), next...)
			close(deployed)

			require.Less(t, time.Since(startedAt), time.Second)
		})
	})

	t.Run("a refused release fails at once", func(t *testing.T) {
		tb := &failureRecordingTB{TB: t}
		n := outlogtest.New(tb, first...)
		n.MustAppend(jobTimedOut.Event("1", 0), jobRequested.Event("1", 0))
		n.Drain(t.Context())

		n.Deploy(t.Context(), release(jobRequested.Do(ignore), jobTimedOut.Do(ignore))...)

		require.Regexp(t, "outlogtest: deploy: .*"+consumer.ErrNewTypes.Error(), fmt.Sprint(tb.takeMessages()))
	})
}
