package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/node"
	"outlog/ops"
	"outlog/outlogtest"
	"outlog/store"
)

// rig is the service with small pages.
type rig struct {
	*outlogtest.Node
	feed    *Feed // on the node that is open now
	between func(ctx context.Context, tx *store.Tx, p pageCursor) error
}

func newRig(t *testing.T, pageSize int) *rig {
	r := &rig{}
	r.Node = outlogtest.New(t, outlogtest.With(node.Options{Migrations: []store.Migrations{migrations()}}), outlogtest.Setup(func(n *node.Node) (err error) {
		r.feed, err = New(n)
		r.feed.pageSize = pageSize
		r.feed.afterPage = func(ctx context.Context, tx *store.Tx, p pageCursor) error {
			if r.between == nil {
				return nil
			}
			return r.between(ctx, tx, p)
		}
		return err
	}))
	return r
}

// followers makes n users follow an author.
func (r *rig) followers(t *testing.T, followee string, n int) (users []string) {
	for i := range n {
		users = append(users, fmt.Sprintf("u%03d", i))
		require.NoError(t, r.feed.Follow(t.Context(), users[i], followee))
	}
	return users
}

func (r *rig) post(t *testing.T, author string) int64 {
	e, err := r.feed.Post(t.Context(), author, "hello")
	require.NoError(t, err)
	return e.PostID
}

// readers are those in whose feed a post is, in order.
func (r *rig) readers(t *testing.T, post int64) string {
	var users string
	require.NoError(t, r.Store().Reader().QueryRow(`SELECT coalesce(group_concat(follower_id, ' '), '') FROM
		(SELECT follower_id FROM feed_entries WHERE post_id = ? ORDER BY follower_id)`, post).Scan(&users))
	return users
}

func TestFanOutReachesOnlyEarlierFollowers(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	users := r.followers(t, "star", 7)
	require.NoError(t, r.feed.Unfollow(t.Context(), "u002", "star"))
	post := r.post(t, "star")
	require.NoError(t, r.feed.Follow(t.Context(), "u007", "star"), "later than the post")
	r.Drain(t.Context())
	require.Equal(t, strings.Join(append(users[:2:2], users[3:]...), " "), r.readers(t, post))
	second := r.post(t, "star")
	r.Drain(t.Context())
	require.Equal(t, "u000 u001 u003 u004 u005 u006 u007", r.readers(t, second))
	require.NoError(t, r.feed.Unfollow(t.Context(), "u000", "star"))
	entries, _, err := r.feed.Read(t.Context(), "u000", 0, 10)
	require.NoError(t, err)
	require.Len(t, entries, 2, "what was delivered stays")
}

func TestAuthorWithoutFollowers(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	post := r.post(t, "nobody")
	r.Drain(t.Context())
	require.Empty(t, r.readers(t, post))
	at, err := r.feed.deliveredAt(t.Context(), post)
	require.NoError(t, err)
	require.False(t, at.IsZero(), "delivered to all there are")
}

// TestFollowWhileFanOutRuns: a user who follows after the post gets only the next one; a user
// who unfollows may still get it, depending on the page.
func TestFollowWhileFanOutRuns(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.followers(t, "star", 5)
	r.between = func(ctx context.Context, tx *store.Tx, p pageCursor) error {
		if p.After != "" {
			return nil
		}
		return errors.Join(insertFollow(ctx, tx, "a", "star"), insertFollow(ctx, tx, "z", "star"), // before this page, and after it
			deleteFollow(ctx, tx, "u000", "star"), deleteFollow(ctx, tx, "u004", "star")) // with and without the post
	}
	post := r.post(t, "star")
	r.Drain(t.Context())
	require.Equal(t, "u000 u001 u002 u003", r.readers(t, post))
	second := r.post(t, "star")
	r.Drain(t.Context())
	require.Equal(t, "a u001 u002 u003 z", r.readers(t, second))
}

func TestDelete(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.followers(t, "star", 6)
	post, other := r.post(t, "star"), r.post(t, "star")
	r.Drain(t.Context())
	require.NoError(t, r.feed.Delete(t.Context(), post))
	entries, next, err := r.feed.Read(t.Context(), "u000", 0, 10)
	require.NoError(t, err)
	require.Len(t, entries, 1, "gone for readers at once")
	require.Equal(t, other, entries[0].PostID)
	require.Zero(t, next)
	r.Drain(t.Context())
	require.Empty(t, r.readers(t, post))
	require.NotEmpty(t, r.readers(t, other))
	require.EqualError(t, r.feed.Delete(t.Context(), post), fmt.Sprintf("%v: %d", ErrNotFound, post))
	require.Greater(t, r.post(t, "star"), other, "an id is given out once")
}

// TestDeleteWhileFanOutRuns: the page that is under way keeps nothing, and no
// other begins.
func TestDeleteWhileFanOutRuns(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.followers(t, "star", 9)
	var pages atomic.Int32
	r.between = func(ctx context.Context, tx *store.Tx, p pageCursor) error {
		if pages.Add(1) == 2 {
			return r.feed.deletePost(ctx, tx, p.PostID)
		}
		return nil
	}
	post := r.post(t, "star")
	r.Drain(t.Context())
	require.Empty(t, r.readers(t, post))
	require.EqualValues(t, 2, pages.Load())
}

// TestSmallFanOutDoesNotWait: between two pages of a big fan-out the others have
// their turn.
func TestSmallFanOutDoesNotWait(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.followers(t, "star", 40)
	require.NoError(t, r.feed.Follow(t.Context(), "u000", "friend"))
	var order []string
	r.between = func(_ context.Context, _ *store.Tx, p pageCursor) error {
		order = append(order, p.AuthorID)
		return nil
	}
	require.NoError(t, r.Update(t.Context(), func(tx *store.Tx) error { // one right after the other
		_, err := r.feed.insertPost(t.Context(), tx, "", "star", "big")
		if err == nil {
			_, err = r.feed.insertPost(t.Context(), tx, "", "friend", "small")
		}
		return err
	}))
	r.Drain(t.Context())
	require.Len(t, order, 22)
	require.Equal(t, []string{"star", "friend", "star"}, order[:3])
}

// TestCrashes: wherever the node ends, and however often a page is delivered,
// each follower has the post once.
func TestCrashes(t *testing.T) {
	for _, point := range []outlogtest.Point{outlogtest.BeforeCommit, outlogtest.AfterCommit, outlogtest.BeforePublish,
		outlogtest.AfterPublish, outlogtest.BeforeCursor, outlogtest.AfterHandler, outlogtest.AfterApply} {
		for _, nth := range []int{1, 3} {
			t.Run(fmt.Sprintf("%s %d", point, nth), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
					defer cancel()
					r := newRig(t, 3)
					users := r.followers(t, "star", 20)
					r.DuplicateDeliveries(true)
					r.LoseAcks(2)
					r.CrashAt(point, nth)
					var posts []int64
					for {
						e, err := r.feed.Post(ctx, "star", "hello")
						if err == nil {
							posts = append(posts, e.PostID)
						} else {
							require.ErrorIs(t, err, outlogtest.ErrCrashed)
							break
						}
						short, cancel := context.WithTimeout(ctx, 10*time.Second)
						_ = r.Node.Node.Drain(short) // or the crash comes meanwhile
						cancel()
					}
					r.Reopen(ctx)
					posts = append(posts, r.post(t, "star"))
					r.Drain(ctx)
					for _, post := range posts {
						require.Equal(t, strings.Join(users, " "), r.readers(t, post))
					}
				})
			})
		}
	}
}

// TestRedrivenPage: a fan-out that was dead resumes at the same page.
func TestRedrivenPage(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	users := r.followers(t, "star", 7)
	var broken atomic.Bool
	broken.Store(true)
	r.between = func(_ context.Context, _ *store.Tx, p pageCursor) error {
		if p.After == "u003" && broken.Load() {
			return consumer.Permanent(errors.New("cannot deliver"))
		}
		return nil
	}
	post := r.post(t, "star")
	r.Drain(t.Context())
	require.Equal(t, "u000 u001 u002 u003", r.readers(t, post))
	broken.Store(false)
	retry := httptest.NewRequest("POST", "/status/act", strings.NewReader("do=redrive&confirm=yes&consumer="+consumerName))
	retry.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	console := httptest.NewRecorder()
	ops.Handler(r.Node.Node).ServeHTTP(console, retry)
	require.Equal(t, http.StatusSeeOther, console.Code, console.Body)
	require.NoError(t, pollUntil(t.Context(), func() (bool, error) {
		at, err := r.feed.deliveredAt(t.Context(), post)
		return !at.IsZero(), err
	}))
	require.Equal(t, strings.Join(users, " "), r.readers(t, post))
}

// TestPaging: every post is on one page, also when posts come and go meanwhile.
func TestPaging(t *testing.T) {
	t.Parallel()
	r := newRig(t, 100)
	r.followers(t, "star", 1)
	var posts []int64
	for range 7 {
		posts = append(posts, r.post(t, "star"))
	}
	r.Drain(t.Context())
	var got []int64
	before := int64(0)
	for {
		entries, next, err := r.feed.Read(t.Context(), "u000", before, 3)
		require.NoError(t, err)
		for _, e := range entries {
			require.Equal(t, "star", e.AuthorID)
			require.Equal(t, "hello", e.Body)
			got = append(got, e.PostID)
		}
		if next == 0 {
			break
		}
		before = next
		r.post(t, "star")
		require.NoError(t, r.feed.Delete(t.Context(), entries[0].PostID))
		r.Drain(t.Context())
	}
	require.Equal(t, []int64{posts[6], posts[5], posts[4], posts[3], posts[2], posts[1], posts[0]}, got)
}

// TestChecksFindFaults breaks each invariant and expects its check to fail.
func TestChecksFindFaults(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ damage, want string }{
		"missing": {`DELETE FROM feed_entries WHERE follower_id = 'u001'`, "follower u001 misses post 1"},
		"left":    {`INSERT INTO feed_entries (follower_id, post_id) VALUES ('u001', 99)`, "post 99 is deleted and still with follower u001"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, 3)
			r.followers(t, "star", 3)
			r.post(t, "star")
			r.Drain(t.Context())
			do := func(query string) {
				require.NoError(t, r.Update(t.Context(), func(tx *store.Tx) error {
					_, err := tx.ExecContext(t.Context(), query)
					return err
				}))
			}
			do(c.damage)
			results, err := r.Store().Verify(t.Context())
			require.NoError(t, err)
			var faults []string
			for _, res := range results {
				if !res.OK {
					faults = append(faults, res.Detail)
				}
			}
			require.Equal(t, []string{c.want}, faults)
			do(`DELETE FROM feed_entries; `) // the kit verifies at the end
			do(`UPDATE posts SET delivered_at = NULL`)
		})
	}
}

func TestDemo(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	require.NoError(t, run(t.Context(), []string{"-followers", "3000", "-few", "20"}, &out))
	require.Regexp(t, `^star has 3000 followers, friend has 20.
friend's post reached all 20 after .*, when star's, posted before it, had reached \d+.
star's post reached all 3000 after .*.
3000 more entries took .*
Stopped while a post of star was on its way, with \d+ feeds done.
Started again: it is in all 3000, once in each.
Deleted: it is in no feed. The feed of user-000000 has 3 posts, the newest is post 3.
$`, out.String())
	require.ErrorContains(t, run(t.Context(), []string{"-followers", "3"}, &out), "want followers >= few")
}
