package main

import (
	"context"
	"fmt"

	"outlog/consumer"
	"outlog/store"
)

// fromFollowersPage is a FROM clause for the next ?3 followers of author ?1, after follower ?2. It
// includes those who followed after the post, so that the limit bounds the rows that are scanned.
const followersPage = ` FROM (SELECT follower_id, since_post FROM follows WHERE followee_id = ?1 AND follower_id > ?2 ORDER BY follower_id LIMIT ?3)`

// deliverPage adds a post to the feeds of one page of followers, and appends the event for the next
// page. Both commit together with the consumer's cursor, so a crash cannot skip or repeat a page.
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

	// Each page normally runs once. ON CONFLICT covers an operator's forced reset of the consumer.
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

// removePage removes a deleted post from one page of feeds, and appends the event for the next page.
// No entry can be added behind its back, because deliverPage does nothing for a deleted post.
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
