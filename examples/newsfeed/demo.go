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
	followers, few, posts int
	out                   io.Writer
}

func (d demo) say(format string, args ...any) { fmt.Fprintf(d.out, format+"\n", args...) }

// run shows that a small fan-out does not wait for a big one, that an interrupted
// fan-out resumes and that a deleted post disappears. It also measures throughput.
func (d demo) run(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp("", "outlog-newsfeed")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	var cut Entry
	err = withService(ctx, dir, func(f *Feed) error {
		if err := d.populate(ctx, f); err != nil {
			return err
		}
		if err := d.smallBesideBig(ctx, f); err != nil {
			return err
		}
		if err := d.measure(ctx, f); err != nil {
			return err
		}

		// Stop the service as soon as the fan-out of one more post has begun.
		if cut, err = f.Post(ctx, "star", "This one is cut in the middle."); err != nil {
			return err
		}
		return until(ctx, func() (bool, error) {
			feeds, err := f.count(ctx, cut.PostID)
			return feeds > 0, err
		})
	})
	if err != nil {
		return err
	}

	return withService(ctx, dir, func(f *Feed) error {
		if err := d.goesOn(ctx, f, cut.PostID); err != nil {
			return err
		}
		return d.goes(ctx, f, cut.PostID)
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

	running, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- n.Run(running) }()

	err = fn(f)
	stop()
	return errors.Join(err, <-ended, n.Close())
}

// pollUntil calls isDone every millisecond, until it returns true or an error.
func until(ctx context.Context, fn func() (bool, error)) error {
	for {
		done, err := fn()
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

func (f *Feed) untilDelivered(ctx context.Context, post int64) error {
	return until(ctx, func() (bool, error) {
		at, err := f.deliveredAt(ctx, post)
		return !at.IsZero(), err
	})
}

// addFollowers creates the followers of both authors.
func (d demo) populate(ctx context.Context, f *Feed) error {
	const perCommit = 1000
	for from := 0; from < d.followers; from += perCommit {
		err := f.Update(ctx, func(tx *store.Tx) error {
			for i := from; i < min(from+perCommit, d.followers); i++ {
				user := fmt.Sprintf("user-%06d", i)
				if err := follow(ctx, tx, user, "star"); err != nil {
					return err
				}
				if i < d.few {
					if err := follow(ctx, tx, user, "friend"); err != nil {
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

	d.say("star has %d followers, friend has %d.", d.followers, d.few)
	return nil
}

// showFairness shows that a small fan-out finishes while an earlier, large one is still running.
func (d demo) smallBesideBig(ctx context.Context, f *Feed) error {
	big, err := f.Post(ctx, "star", "To all of you.")
	if err != nil {
		return err
	}
	small, err := f.Post(ctx, "friend", "To the few of you.")
	if err != nil {
		return err
	}

	if err := f.untilDelivered(ctx, small.PostID); err != nil {
		return err
	}
	reached, err := f.count(ctx, big.PostID)
	if err != nil {
		return err
	}
	at, err := f.deliveredAt(ctx, small.PostID)
	if err != nil {
		return err
	}
	d.say("friend's post reached all %d after %v, when star's, posted before it, had reached %d.",
		d.few, at.Sub(small.CreatedAt).Round(time.Millisecond), reached)

	if err := f.untilDelivered(ctx, big.PostID); err != nil {
		return err
	}
	if at, err = f.deliveredAt(ctx, big.PostID); err != nil {
		return err
	}
	d.say("star's post reached all %d after %v.", d.followers, at.Sub(big.CreatedAt).Round(time.Millisecond))
	return d.each(ctx, f, big.PostID, d.followers)
}

// verifyFeeds runs all checks, and verifies that the post is in the expected number of feeds. The
// primary key already rules out duplicates within a feed.
func (d demo) each(ctx context.Context, f *Feed, post int64, followers int) error {
	results, err := f.Store().Verify(ctx)
	if err != nil {
		return err
	}
	for _, r := range results {
		if !r.OK {
			return fmt.Errorf("%s: %s", r.Name, r.Detail)
		}
	}

	n, err := f.count(ctx, post)
	if err != nil {
		return err
	}
	if n != followers {
		return fmt.Errorf("post %d is in %d feeds, want %d", post, n, followers)
	}
	return nil
}

// measureThroughput prints how fast feed entries are written, and how much space they take.
func (d demo) measure(ctx context.Context, f *Feed) error {
	if err := f.Drain(ctx); err != nil {
		return err
	}
	before, err := size(ctx, f)
	if err != nil {
		return err
	}

	begin := time.Now()
	var last Entry
	for range d.posts {
		if last, err = f.Post(ctx, "star", "Once more to all of you."); err != nil {
			return err
		}
	}
	if err := f.untilDelivered(ctx, last.PostID); err != nil {
		return err
	}
	if err := f.Drain(ctx); err != nil { // The earlier posts may have pages left.
		return err
	}
	took := time.Since(begin)

	after, err := size(ctx, f)
	if err != nil {
		return err
	}
	entries := float64(d.posts * d.followers)
	bytesPerEntry := float64(after-before) / entries
	d.say("%.0f more entries took %v: %.0f a second, and %.0f MB per million.",
		entries, took.Round(time.Millisecond), entries/took.Seconds(), bytesPerEntry)
	return nil
}

// databaseBytes returns the size of the database without its free pages.
func size(ctx context.Context, f *Feed) (int64, error) {
	s, err := f.Store().Space(ctx)
	return s.PageBytes * (s.Pages - s.Free), err
}

// showResume shows that an interrupted fan-out finishes after a restart.
func (d demo) goesOn(ctx context.Context, f *Feed, post int64) error {
	n, err := f.count(ctx, post)
	if err != nil {
		return err
	}
	d.say("Stopped while a post of star was on its way, with %d feeds done.", n)

	if err := f.untilDelivered(ctx, post); err != nil {
		return err
	}
	if err := d.each(ctx, f, post, d.followers); err != nil {
		return err
	}
	d.say("Started again: it is in all %d, once in each.", d.followers)
	return nil
}

// showDelete shows that a deleted post disappears from all feeds.
func (d demo) goes(ctx context.Context, f *Feed, post int64) error {
	if err := f.Delete(ctx, post); err != nil {
		return err
	}
	if err := f.Drain(ctx); err != nil {
		return err
	}
	if err := d.each(ctx, f, post, 0); err != nil {
		return err
	}

	entries, _, err := f.Read(ctx, "user-000000", 0, maxLimit)
	if err != nil {
		return err
	}
	d.say("Deleted: it is in no feed. The feed of user-000000 has %d posts, the newest is post %d.",
		len(entries), entries[0].PostID)
	return nil
}
