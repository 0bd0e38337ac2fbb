package main

import (
	"context"
	"fmt"

	"outlog/consumer"
	"outlog/store"
)

// fromFollowersPage is a FROM clause for the next ?3 followers of author ?1, after follower ?2. It
// includes those who followed after the post, so that the limit bounds the rows that are scanned.
const followersPage = `
	FROM (
		SELECT follower_id, since_post
		FROM follows
		WHERE followee_id = ?1 AND follower_id > ?2
		ORDER BY follower_id
		LIMIT ?3)`

// deliverPage adds a post to the feeds of one page of followers, and appends the event for the next
// page. Both commit together with the consumer's cursor, so a crash cannot skip or repeat a page.
func (f *Feed) deliver(ctx context.Context, tx *store.Tx, e consumer.Event[page]) error {
	p := e.Data
	var exists bool
	err := tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM posts WHERE id = ?)`, p.PostID).Scan(&exists)
	if err != nil {
		return err
	}
	if !exists {
		return nil // The post was deleted, so its fan-out ends here.
	}

	var followers int
	var last string
	err = tx.QueryRowContext(ctx, `SELECT count(*), coalesce(max(follower_id), '')`+followersPage,
		p.AuthorID, p.After, f.page).Scan(&followers, &last)
	if err != nil {
		return fmt.Errorf("page of followers: %w", err)
	}

	// Each page normally runs once. ON CONFLICT covers an operator's forced reset of the consumer.
	_, err = tx.ExecContext(ctx, `
		INSERT INTO feed_entries (follower_id, post_id)
		SELECT follower_id, ?4`+followersPage+`
		WHERE since_post < ?4
		ON CONFLICT DO NOTHING`, p.AuthorID, p.After, f.page, p.PostID)
	if err != nil {
		return fmt.Errorf("deliver: %w", err)
	}
	if f.between != nil {
		if err := f.between(ctx, tx, p); err != nil {
			return err
		}
	}

	if mayHaveMore := followers == f.page; mayHaveMore {
		next := page{PostID: p.PostID, AuthorID: p.AuthorID, After: last}
		return f.append(ctx, tx, FanOutContinued, next)
	}

	_, err = tx.ExecContext(ctx, `UPDATE posts SET delivered_at = ? WHERE id = ?`, tx.Now().UnixMicro(), p.PostID)
	if err != nil {
		return fmt.Errorf("mark the post as delivered: %w", err)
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

	deleted, err := r.RowsAffected()
	if err != nil {
		return err
	}
	if isLastPage := deleted < int64(f.page); isLastPage {
		return nil
	}
	return f.append(ctx, tx, RemovalContinued, page{PostID: e.Data.PostID})
}
