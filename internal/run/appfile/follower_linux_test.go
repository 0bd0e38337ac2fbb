package appfile_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// followedFile returns a file that has just read a commit of an application that stays connected.
func followedFile(t *testing.T) (*appFixture, *application, *appfile.File) {
	fixture := newAppFixture(t)
	fixture.disconnect()
	app, f := fixture.startApplication(""), fixture.newFile(appfile.Options{})
	t.Cleanup(func() { require.NoError(t, f.Close()) })
	for range 2 { // the first read opens the file, so only the second sees the lock with the change
		app.exec(insertOf("1"))
		_, err := f.Follow(t.Context(), 1)
		require.NoError(t, err)
	}
	return fixture, app, f
}

// startWait calls Wait. The channel is closed when that returns.
func startWait(t *testing.T, f *appfile.File) <-chan struct{} {
	done := make(chan struct{})
	go func() { defer close(done); f.Wait(t.Context(), nil) }()
	t.Cleanup(func() { <-done })
	return done
}

// TestOpenTransactionIsNoChange: while a transaction writes to the -wal, the file is not read and
// its notifications are off. Its commit is noticed anyway, and they are on again.
func TestOpenTransactionIsNoChange(t *testing.T) {
	t.Parallel()
	fixture, app, f := followedFile(t)
	done := startWait(t, f)
	app.exec(spill...)
	for limit := testkit.Limited(t); appfile.Watches(filepath.Dir(fixture.path)); {
		app.exec(insertOf(`hex(zeroblob(5000))`))
		select {
		case <-done:
			t.Fatal("Wait has returned before the commit")
		case <-time.After(2 * time.Millisecond):
		}
		require.NoError(t, limit.Err(), "the notifications stay on")
	}
	app.exec(`COMMIT`)
	testkit.Receive(t, done)
	require.False(t, f.WaitedForIdlePoll())
	require.True(t, appfile.Watches(filepath.Dir(fixture.path)))
}

// TestCommitAfterItsNotification: a commit that becomes visible long after its last write is noticed,
// whether or not its writer's lock can be seen. Like SQLite, the test changes -shm through a
// mapping, which causes no notification.
func TestCommitAfterItsNotification(t *testing.T) {
	t.Parallel()
	for name, locks := range map[string]bool{"with a lock": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fixture, _, f := followedFile(t)
			shm, err := os.OpenFile(fixture.path+"-shm", os.O_RDWR, 0)
			require.NoError(t, err)
			defer shm.Close()
			index, err := unix.Mmap(int(shm.Fd()), 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
			require.NoError(t, err)
			defer func() { require.NoError(t, unix.Munmap(index)) }()
			lock := func(kind int16) {
				require.NoError(t, unix.FcntlFlock(shm.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: 120, Len: 1}))
			}
			if locks {
				lock(unix.F_WRLCK)
			}
			began := time.Now()
			require.NoError(t, os.Chtimes(fixture.path+"-wal", time.Time{}, time.Now()))
			if !locks {
				require.True(t, f.Changed())
				_, err := f.Follow(t.Context(), 1)
				require.NoError(t, err)
			}
			done := startWait(t, f)
			select {
			case <-done:
				t.Fatal("Wait has returned before the commit")
			case <-time.After(400 * time.Millisecond): // the disk is slow
			}
			index[8]++ // the number of commits
			lock(unix.F_UNLCK)
			isWithinPolling := locks || time.Since(began) < appfile.SlowPollWindow // A busy machine may take longer.
			testkit.Receive(t, done)
			if isWithinPolling {
				require.False(t, f.WaitedForIdlePoll())
			}
		})
	}
}

// TestDueEventWaitsForTheNextPoll: while polls replace the notifications, a delayed event must not
// pass a row that was committed before it became due.
func TestDueEventWaitsForTheNextPoll(t *testing.T) {
	t.Parallel()
	fixture := newAppFixture(t, createVisits, ddl)
	group := intake.NewGroup(fixture.db, []string{fixture.path})
	in := fixture.intake(intake.Options{Group: group, Remove: new(false)})
	fixture.run(in)
	fixture.eventually(func() bool { return in.Status().State == intake.Following }, "the import begins")

	isMuted := func() bool { return !appfile.Watches(filepath.Dir(fixture.path)) }
	commitUntilMuted := func() {
		fixture.eventually(func() bool {
			fixture.exec(`INSERT INTO visits (data) VALUES (1)`)
			return isMuted()
		}, "the notifications are muted")
	}

	for rows, unnotifiedRows := int64(1), 0; unnotifiedRows < 5; rows++ {
		commitUntilMuted()
		fixture.insertEvent(rows, `{}`)
		due := time.Now()

		if isMuted() {
			unnotifiedRows++
			fixture.eventually(func() bool { return group.ImportWait(due) == 0 }, "the event need not wait any longer")
			require.Equal(t, rows, in.Status().Imported)
		}
		fixture.eventually(func() bool { return in.Status().Imported == rows }, "the row is imported")
	}

	commitUntilMuted()
	fixture.eventually(func() bool { return group.ImportWait(time.Now()) == 0 }, "no event waits for an idle file")
}
