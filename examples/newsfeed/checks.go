package main

import (
	"context"
	"errors"
	"fmt"

	"outlog/store"
)

// These checks, and the page's progress of a fan-out, audit outlog's own tables. A program should not, because only
// outbox, outbox_status and outbox_append are promised to stay.

// checks are invariants that hold after every transaction, even during a fan-out. The demo and the
// tests run them.
var checks = []store.Check{
	{Name: "followers have every delivered post", Run: newInvariantCheck(`
		SELECT 'follower ' || w.follower_id || ' misses post ' || p.id
		  FROM posts p JOIN follows w ON w.followee_id = p.author_id AND w.since_post < p.id
		 WHERE p.delivered_at IS NOT NULL
		   AND NOT EXISTS (SELECT 1 FROM feed_entries e WHERE e.follower_id = w.follower_id AND e.post_id = p.id)
		 LIMIT 1`)},

	// A deleted post may stay in feeds only while one of its events is unread or parked.
	{Name: "deleted posts are removed from feeds", Run: newInvariantCheck(`
		SELECT 'post ' || e.post_id || ' is deleted and still with follower ' || e.follower_id
		  FROM feed_entries e
		 WHERE NOT EXISTS (SELECT 1 FROM posts p WHERE p.id = e.post_id)
		   AND NOT EXISTS (
		       SELECT 1 FROM outlog_aggregates a
		         JOIN outlog_consumers c ON c.name = 'feeds' AND c.position < a.last_position
		        WHERE a.aggregate_type = 'post' AND a.aggregate_id = CAST(e.post_id AS TEXT))
		   AND NOT EXISTS (
		       SELECT 1 FROM outlog_parked k
		        WHERE k.consumer = 'feeds' AND k.aggregate_type = 'post' AND k.aggregate_id = CAST(e.post_id AS TEXT))
		 LIMIT 1`)},
}

// newInvariantCheck turns a query that selects violations of an invariant into a consistency check. The
// text of the first row becomes the check's error.
func newInvariantCheck(query string) func(context.Context, store.Querier) (string, error) {
	return func(ctx context.Context, q store.Querier) (string, error) {
		var fault string
		found, err := store.Found(q.QueryRowContext(ctx, query), &fault)
		if err != nil {
			return "", err
		}
		if found {
			return "", errors.New(fault)
		}

		// A check that passes returns a summary of how much data it has covered.
		var entries, posts int64
		err = q.QueryRowContext(ctx, `SELECT (SELECT count(*) FROM feed_entries), (SELECT count(*) FROM posts)`).
			Scan(&entries, &posts)
		return fmt.Sprintf("%d entries of %d posts", entries, posts), err
	}
}
