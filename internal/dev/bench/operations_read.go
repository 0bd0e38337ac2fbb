package bench

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"time"

	"outlog/internal/engine/delivery"
	"outlog/manage"
	"outlog/node"
	"outlog/ops"
	"outlog/outbox"
	"outlog/store"
	"outlog/target"
)

// This file has the operations that read the log or serve clients.

const selectMails = `SELECT payload FROM outbox WHERE type = 'MailDue'`

// scanPayloads reads the one column of a query.
func scanPayloads(ctx context.Context, nd *node.Node, query string) error {
	scan := func(rows *sql.Rows, _ *struct{}) error { return rows.Scan(new([]byte)) }
	_, err := store.All(ctx, nd.Engine().Store().Reader(), scan, query)
	return err
}

func measureRareReader(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	nd, err := w.start(ctx, node.Options{}, n, mostlyOrders)
	if err != nil {
		return 0, 0, err
	}

	cost, err = processorTimePer(n, func() error {
		reader := nd.Log().NewReader(0, outbox.Filter{Type: "MailDue"})
		for {
			_, more, err := reader.Next(ctx)
			if err != nil {
				return err
			}
			if !more {
				return nil
			}
		}
	})
	if err != nil {
		return 0, 0, err
	}
	baseline, err = processorTimePer(n, func() error { return scanPayloads(ctx, nd, selectMails) })
	return cost, baseline, err
}

func measureFollow(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	nd, err := w.start(ctx, node.Options{}, 0, orderEvent)
	if err != nil {
		return 0, 0, err
	}
	bookmark, err := nd.Bookmark(ctx)
	if err != nil {
		return 0, 0, err
	}
	if err := appendEvents(ctx, nd, n, orderEvent); err != nil {
		return 0, 0, err
	}

	cost, err = processorTimePer(n, func() error {
		for followed, err := range nd.Follow(ctx, bookmark, outbox.Filter{}) {
			if err != nil {
				return err
			}
			if followed.Position == int64(n) {
				break
			}
		}
		return nil
	})
	if err != nil {
		return 0, 0, err
	}
	baseline, err = processorTimePer(n, func() error { return scanPayloads(ctx, nd, `SELECT payload FROM outbox`) })
	return cost, baseline, err
}

func measureChanges(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	const loops, pause = 100, 5 * time.Millisecond

	nd, err := w.start(ctx, node.Options{}, n, orderEvent)
	if err != nil {
		return 0, 0, err
	}
	commit := func() error {
		_, err := appendOrder(ctx, nd)
		time.Sleep(pause)
		return err
	}
	if baseline, err = w.perCall(commit); err != nil {
		return 0, 0, err
	}

	var pages sync.WaitGroup
	defer pages.Wait()
	loopCtx, stop := context.WithCancel(ctx)
	defer stop()
	for range loops {
		pages.Go(func() {
			for range nd.Changes(loopCtx) {
			}
		})
	}
	cost, err = w.perCall(commit)
	return cost, baseline, err
}

// measurePost includes the receiver's processor time on both sides. It makes a request for each ten events.
func measurePost(ctx context.Context, _ *workbench, n int) (cost, baseline float64, err error) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()

	postBare := func(seq int) error {
		body, _ := json.Marshal(payloadOf(seq))
		response, err := server.Client().Post(server.URL, "application/json", bytes.NewReader(body))
		if err != nil {
			return err
		}
		return response.Body.Close()
	}
	return compareCosts(func(isBaseline bool) (float64, error) {
		post := func(seq int) error { return target.Webhook{URL: server.URL}.Post(ctx, fmt.Sprint(seq), payloadOf(seq)) }
		if isBaseline {
			post = postBare
		}
		return processorTimePer(n/10, func() error { return runConcurrently(1, n/10, post) })
	})
}

// measureMetrics appends an order before each scrape, because counts are cached until the next commit.
func measureMetrics(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	nd, err := w.start(ctx, node.Options{}, 0, mailEvent)
	if err != nil {
		return 0, 0, err
	}
	if err := catchUp(ctx, nd, "mail", mailType.Do(doNothing)); err != nil {
		return 0, 0, err
	}
	if err := manage.Pause(ctx, nd, "mail", "to build a backlog"); err != nil {
		return 0, 0, err
	}

	handler := ops.Authorized(ops.Handler(nd))
	scrape := func() error {
		if _, err := appendOrder(ctx, nd); err != nil {
			return err
		}
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequestWithContext(ctx, http.MethodGet, "/metrics", nil))
		if response.Code != http.StatusOK {
			return fmt.Errorf("GET /metrics: status %d", response.Code)
		}
		return nil
	}
	if baseline, err = w.perCall(scrape); err != nil {
		return 0, 0, err
	}

	if err := appendEvents(ctx, nd, n, mailEvent); err != nil {
		return 0, 0, err
	}
	cost, err = w.perCall(scrape)
	return cost, baseline, err
}

func measureDeliveredList(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	const pageSize = 50

	nd, err := w.start(ctx, node.Options{}, n, mostlyOrders)
	if err != nil {
		return 0, 0, err
	}
	if err := catchUp(ctx, nd, "mail", mailType.Apply(applyNothing)); err != nil {
		return 0, 0, err
	}

	page := delivery.Page{Consumer: "mail", State: delivery.Delivered, Limit: pageSize}
	cost, err = processorTimePer(1, func() error {
		_, err := page.List(ctx, nd.Engine().Store())
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	selectPage := fmt.Sprint(selectMails, ` ORDER BY position DESC LIMIT `, pageSize)
	baseline, err = processorTimePer(1, func() error { return scanPayloads(ctx, nd, selectPage) })
	return cost, baseline, err
}
