package standalone

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

func TestEventsShowsTheNewestOnlyOnATerminal(t *testing.T) {
	enterWorkingDir(t, nil)
	n, err := node.Open(t.Context(), node.Options{Dir: "data", NoBroker: true})
	require.NoError(t, err)
	defer n.Close()
	var events []outbox.Event
	for i := 1; i <= 8; i++ {
		events = append(events, outbox.Event{AggregateType: "shop/order", AggregateID: fmt.Sprint(i % 2), Type: fmt.Sprint("T", i%3), Data: i})
	}
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := n.Append(t.Context(), tx, events...)
		return err
	}))
	positionsIn := func(output string) (positions string) {
		for _, match := range regexp.MustCompile(`(?m)(?:^|"position":)(\d)`).FindAllStringSubmatch(output, -1) {
			positions += match[1]
		}
		return positions
	}

	for _, c := range []struct {
		flags, onTerminal, piped string
		reportsCut               bool
	}{
		{"--limit 2", "78", "12", true},
		{"--limit 2 --type T1", "47", "14", true},
		{"--limit 2 --type T0", "36", "36", false},
		{"--limit 2 --aggregate shop/order/1", "57", "13", true},
		{"--limit 2 --after 0", "12", "12", true},
		{"--limit 2 --since 1h", "12", "12", true},
		{"--limit 2 --follow", "12", "12", false},
		{"--limit 2 --json", "12", "12", false},
		{"--limit 0", "12345678", "12345678", false},
	} {
		line := "events --dir data " + c.flags
		piped := call(t, t.Context(), line)
		require.Equal(t, c.piped, positionsIn(piped.stdout), line)
		require.Equal(t, c.reportsCut, strings.Contains(piped.stderr, "--limit 0"), line)

		master, tty := testkit.OpenTerminal(t)
		require.Zero(t, run(t.Context(), strings.Fields(line), cli.Output{Out: tty, Err: tty}))
		require.NoError(t, tty.Close())
		screen, _ := io.ReadAll(master) // A closed terminal ends with EIO.
		require.Equal(t, c.onTerminal, positionsIn(string(screen)), line)
		require.Equal(t, c.reportsCut, strings.Contains(string(screen), "--limit 0"), line)
	}
}
