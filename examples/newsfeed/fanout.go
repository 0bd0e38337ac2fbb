package main

import (
	"context"
	"fmt"

	"outlog/consumer"
	"outlog/store"
)

// deliverPage adds a post to the feeds of one page of followers, and appends the event for the next
// page. Both commit together with the consumer's cursor, so a crash cannot skip or repeat a page.
func (f *Feed) deliverPage(ctx context.Context, tx *store.Tx, e consumer.Event[pageCursor]) error {
	page := e.Data
	exists, err := store.Found(tx.QueryRowContext(ctx, `SELECT 1 FROM posts WHERE id = ?`, page.PostID), new(int))
	if err != nil {
		return err
	}
	if !exists {
		return nil // The post was deleted, so its fan-out ends here.
	}

	followers, lastFollower, err := f.insertEntries(ctx, tx, page)
	if err != nil {
		return err
	}

	if followers == f.pageSize {
		next := pageCursor{PostID: page.PostID, AuthorID: page.AuthorID, After: lastFollower}
		return f.appendEvent(ctx, tx, FanOutContinued, next)
	}
	_, err = tx.ExecContext(ctx, `UPDATE posts SET delivered_at = ? WHERE id = ?`, tx.Now().UnixMicro(), page.PostID)
	return err
}

// fromFollowersPage is a FROM clause for the next ?3 followers of author ?1, after follower ?2. It
// includes those who followed after the post, so that the limit bounds the rows that are scanned.
const fromFollowersPage = `
	FROM (
		SELECT follower_id, since_post
		FROM follows
		WHERE followee_id = ?1 AND follower_id > ?2
		ORDER BY follower_id
		LIMIT ?3)`

// insertEntries adds a post to the feeds of a page's followers. It returns their number, and the last of them.
func (f *Feed) insertEntries(ctx context.Context, tx *store.Tx, page pageCursor) (followers int, last string, err error) {
	err = tx.QueryRowContext(ctx, `SELECT count(*), coalesce(max(follower_id), '')`+fromFollowersPage,
		page.AuthorID, page.After, f.pageSize).Scan(&followers, &last)
	if err != nil {
		return 0, "", fmt.Errorf("page of followers: %w", err)
	}

	// The post (?4) goes only to those who followed the author before it was written (since_post).
	// Each page normally runs once. ON CONFLICT covers an operator's forced reset of the consumer.
	_, err = tx.ExecContext(ctx, `
		INSERT INTO feed_entries (follower_id, post_id)
		SELECT follower_id, ?4`+fromFollowersPage+`
		WHERE since_post < ?4
		ON CONFLICT DO NOTHING`, page.AuthorID, page.After, f.pageSize, page.PostID)
	if err != nil {
		return 0, "", fmt.Errorf("deliver: %w", err)
	}

	if f.afterPage != nil {
		err = f.afterPage(ctx, tx, page)
	}
	return followers, last, err
}

// removePage removes a deleted post from one page of feeds, and appends the event for the next
// page. No entries are added meanwhile, because deliverPage does nothing for a deleted post.
func (f *Feed) removePage(ctx context.Context, tx *store.Tx, e consumer.Event[pageCursor]) error {
	result, err := tx.ExecContext(ctx, `DELETE FROM feed_entries WHERE post_id = ?1 AND follower_id IN
		(SELECT follower_id FROM feed_entries WHERE post_id = ?1 LIMIT ?2)`, e.Data.PostID, f.pageSize)
	if err != nil {
		return fmt.Errorf("withdraw: %w", err)
	}

	deleted, err := result.RowsAffected()
	if err != nil {
		return err
	}
	if isLastPage := deleted < int64(f.pageSize); isLastPage {
		return nil
	}
	return f.appendEvent(ctx, tx, RemovalContinued, pageCursor{PostID: e.Data.PostID})
}
