package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"outlog/node"
	"outlog/store"
)

// demo holds the settings of the demonstration. It has two authors: "star" with many followers, and
// "friend" with few.
type demo struct {
	starFollowers, friendFollowers, posts int
	out                                   io.Writer
}

func (d demo) printf(format string, args ...any) { fmt.Fprintf(d.out, format+"\n", args...) }

// run shows that a small fan-out does not wait for a big one, that an interrupted
// fan-out resumes and that a deleted post disappears. It also measures throughput.
func (d demo) run(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp("", "outlog-newsfeed")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	var interruptedPost Entry
	err = withService(ctx, dir, func(feed *Feed) error {
		if err := d.addFollowers(ctx, feed); err != nil {
			return err
		}
		if err := d.showFairness(ctx, feed); err != nil {
			return err
		}
		if err := d.measureThroughput(ctx, feed); err != nil {
			return err
		}

		// Stop the service as soon as the fan-out of one more post has begun.
		if interruptedPost, err = feed.Post(ctx, "star", "This one is cut in the middle."); err != nil {
			return err
		}
		return pollUntil(ctx, func() (bool, error) {
			feeds, err := feed.countFeeds(ctx, interruptedPost.PostID)
			return feeds > 0, err
		})
	})
	if err != nil {
		return err
	}

	return withService(ctx, dir, func(feed *Feed) error {
		if err := d.showResume(ctx, feed, interruptedPost.PostID); err != nil {
			return err
		}
		return d.showDelete(ctx, feed, interruptedPost.PostID)
	})
}

// withService starts the service in dir, calls fn, and then stops the service. It does not wait for
// unfinished fan-outs.
func withService(ctx context.Context, dir string, fn func(f *Feed) error) error {
	n, err := node.Open(ctx, node.Options{Dir: dir, Migrations: []store.Migrations{migrations()}})
	if err != nil {
		return err
	}
	f, err := New(n)
	if err != nil {
		return errors.Join(err, n.Close())
	}

	runCtx, stop := context.WithCancel(ctx)
	defer stop()
	runResult := make(chan error, 1)
	go func() { runResult <- n.Run(runCtx) }()

	err = fn(f)
	stop()
	return errors.Join(err, <-runResult, n.Close())
}

// pollUntil calls isDone every millisecond, until it returns true or an error.
func pollUntil(ctx context.Context, isDone func() (bool, error)) error {
	for {
		done, err := isDone()
		if err != nil {
			return err
		}
		if done {
			return nil
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Millisecond):
		}
	}
}

func (f *Feed) awaitDelivery(ctx context.Context, postID int64) error {
	return pollUntil(ctx, func() (bool, error) {
		at, err := f.deliveredAt(ctx, postID)
		return !at.IsZero(), err
	})
}

// addFollowers creates the followers of both authors.
func (d demo) addFollowers(ctx context.Context, feed *Feed) error {
	const perCommit = 1000
	for from := 0; from < d.starFollowers; from += perCommit {
		err := feed.Update(ctx, func(tx *store.Tx) error {
			for i := from; i < min(from+perCommit, d.starFollowers); i++ {
				user := fmt.Sprintf("user-%06d", i)
				if err := insertFollow(ctx, tx, user, "star"); err != nil {
					return err
				}
				if i < d.friendFollowers {
					if err := insertFollow(ctx, tx, user, "friend"); err != nil {
						return err
					}
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	d.printf("star has %d followers, friend has %d.", d.starFollowers, d.friendFollowers)
	return nil
}

// showFairness shows that a small fan-out finishes while an earlier, large one is still running.
func (d demo) showFairness(ctx context.Context, feed *Feed) error {
	starPost, err := feed.Post(ctx, "star", "To all of you.")
	if err != nil {
		return err
	}
	friendPost, err := feed.Post(ctx, "friend", "To the few of you.")
	if err != nil {
		return err
	}

	if err := feed.awaitDelivery(ctx, friendPost.PostID); err != nil {
		return err
	}
	starFeeds, err := feed.countFeeds(ctx, starPost.PostID)
	if err != nil {
		return err
	}
	deliveredAt, err := feed.deliveredAt(ctx, friendPost.PostID)
	if err != nil {
		return err
	}
	d.printf("friend's post reached all %d after %v, when star's, posted before it, had reached %d.",
		d.friendFollowers, deliveredAt.Sub(friendPost.CreatedAt).Round(time.Millisecond), starFeeds)

	if err := feed.awaitDelivery(ctx, starPost.PostID); err != nil {
		return err
	}
	if deliveredAt, err = feed.deliveredAt(ctx, starPost.PostID); err != nil {
		return err
	}
	d.printf("star's post reached all %d after %v.",
		d.starFollowers, deliveredAt.Sub(starPost.CreatedAt).Round(time.Millisecond))
	return d.verifyFeeds(ctx, feed, starPost.PostID, d.starFollowers)
}

// verifyFeeds runs all checks, and verifies that the post is in the expected number of feeds. The
// primary key already rules out duplicates within a feed.
func (d demo) verifyFeeds(ctx context.Context, feed *Feed, postID int64, wantFeeds int) error {
	results, err := feed.Store().Verify(ctx)
	if err != nil {
		return err
	}
	for _, r := range results {
		if !r.OK {
			return fmt.Errorf("%s: %s", r.Name, r.Detail)
		}
	}

	feeds, err := feed.countFeeds(ctx, postID)
	if err != nil {
		return err
	}
	if feeds != wantFeeds {
		return fmt.Errorf("post %d is in %d feeds, want %d", postID, feeds, wantFeeds)
	}
	return nil
}

// measureThroughput prints how fast feed entries are written, and how much space they take.
func (d demo) measureThroughput(ctx context.Context, feed *Feed) error {
	if err := feed.Drain(ctx); err != nil {
		return err
	}
	bytesBefore, err := databaseBytes(ctx, feed)
	if err != nil {
		return err
	}

	startedAt := time.Now()
	var lastPost Entry
	for range d.posts {
		if lastPost, err = feed.Post(ctx, "star", "Once more to all of you."); err != nil {
			return err
		}
	}
	if err := feed.awaitDelivery(ctx, lastPost.PostID); err != nil {
		return err
	}
	if err := feed.Drain(ctx); err != nil { // The earlier posts may have pages left.
		return err
	}
	elapsed := time.Since(startedAt)

	bytesAfter, err := databaseBytes(ctx, feed)
	if err != nil {
		return err
	}
	entries := float64(d.posts * d.starFollowers)
	bytesPerEntry := float64(bytesAfter-bytesBefore) / entries // This equals MB per million entries.
	d.printf("%.0f more entries took %v: %.0f a second, and %.0f MB per million.",
		entries, elapsed.Round(time.Millisecond), entries/elapsed.Seconds(), bytesPerEntry)
	return nil
}

// databaseBytes returns the size of the database without its free pages.
func databaseBytes(ctx context.Context, f *Feed) (int64, error) {
	s, err := f.Store().Space(ctx)
	return s.PageBytes * (s.Pages - s.Free), err
}

// showResume shows that an interrupted fan-out finishes after a restart.
func (d demo) showResume(ctx context.Context, feed *Feed, postID int64) error {
	feeds, err := feed.countFeeds(ctx, postID)
	if err != nil {
		return err
	}
	d.printf("Stopped while a post of star was on its way, with %d feeds done.", feeds)

	if err := feed.awaitDelivery(ctx, postID); err != nil {
		return err
	}
	if err := d.verifyFeeds(ctx, feed, postID, d.starFollowers); err != nil {
		return err
	}
	d.printf("Started again: it is in all %d, once in each.", d.starFollowers)
	return nil
}

// showDelete shows that a deleted post disappears from all feeds.
func (d demo) showDelete(ctx context.Context, feed *Feed, postID int64) error {
	if err := feed.Delete(ctx, postID); err != nil {
		return err
	}
	if err := feed.Drain(ctx); err != nil {
		return err
	}
	if err := d.verifyFeeds(ctx, feed, postID, 0); err != nil {
		return err
	}

	entries, _, err := feed.Read(ctx, "user-000000", 0, maxPageEntries)
	if err != nil {
		return err
	}
	d.printf("Deleted: it is in no feed. The feed of user-000000 has %d posts, the newest is post %d.",
		len(entries), entries[0].PostID)
	return nil
}
