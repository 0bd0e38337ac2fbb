package main

import (
	"context"
	"fmt"

	"outlog/consumer"
	"outlog/store"
)

// followersPage is the next page of the followers of ?1 after ?2. It is bounded by the rows
// that are looked at: many followers may have come after the post.
const followersPage = ` FROM (SELECT follower_id, since_post FROM follows WHERE followee_id = ?1 AND follower_id > ?2 ORDER BY follower_id LIMIT ?3)`

// deliver gives a post to the next page of followers, and appends the page after
// it. All of that, the inbox row and the cursor are one transaction, so there is
// no moment at which a page is done and the next one is not on its way.
func (f *Feed) deliver(ctx context.Context, tx *store.Tx, e consumer.Event[page]) error {
	p := e.Data
	var exists bool
	if err := tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM posts WHERE id = ?)`, p.PostID).Scan(&exists); err != nil || !exists {
		return err // deleted meanwhile: the fan-out ends
	}
	var followers int
	var last string
	err := tx.QueryRowContext(ctx, `SELECT count(*), coalesce(max(follower_id), '')`+followersPage, p.AuthorID, p.After, f.page).Scan(&followers, &last)
	if err != nil {
		return fmt.Errorf("page of followers: %w", err)
	}
	// A feed that already has the post keeps it: a page is done once, but an operator may
	// reset the consumer by force.
	if _, err := tx.ExecContext(ctx, `INSERT INTO feed_entries (follower_id, post_id) SELECT follower_id, ?4`+followersPage+`
		WHERE since_post < ?4 ON CONFLICT DO NOTHING`, p.AuthorID, p.After, f.page, p.PostID); err != nil {
		return fmt.Errorf("deliver: %w", err)
	}
	if f.between != nil {
		if err := f.between(ctx, tx, p); err != nil {
			return err
		}
	}
	if followers == f.page { // there may be more
		return f.append(ctx, tx, FanOutContinued, page{PostID: p.PostID, AuthorID: p.AuthorID, After: last})
	}
	if _, err := tx.ExecContext(ctx, `UPDATE posts SET delivered_at = ? WHERE id = ?`, tx.Now().UnixMicro(), p.PostID); err != nil {
		return fmt.Errorf("delivered: %w", err)
	}
	return nil
}

// withdraw takes a deleted post out of the next page of feeds. Its event comes
// after all pages that delivered the post, and a page that runs after the post
// was deleted delivers nothing.
func (f *Feed) withdraw(ctx context.Context, tx *store.Tx, e consumer.Event[page]) error {
	r, err := tx.ExecContext(ctx, `DELETE FROM feed_entries WHERE post_id = ?1 AND follower_id IN
		(SELECT follower_id FROM feed_entries WHERE post_id = ?1 LIMIT ?2)`, e.Data.PostID, f.page)
	if err != nil {
		return fmt.Errorf("withdraw: %w", err)
	}
	if n, err := r.RowsAffected(); err != nil || n < int64(f.page) {
		return err
	}
	return f.append(ctx, tx, RemovalContinued, page{PostID: e.Data.PostID})
}
