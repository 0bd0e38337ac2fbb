package cli

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/alecthomas/kong"

	"outlog/internal/base/human"
	"outlog/internal/cli/terminal"
)

// JSONFlag is the flag of all commands that can print JSON.
type JSONFlag struct {
	JSON bool `name:"json" help:"Print one line of JSON per document."`
}

// Show prints a document as JSON if --json is set. Otherwise it calls printText.
func (f JSONFlag) Show(w io.Writer, document any, printText func(io.Writer) error) error {
	if f.JSON {
		return terminal.WriteJSON(w, document)
	}
	return printText(w)
}

// stderrBuffer collects the stderr of a command with --json, because scripts often treat any
// text there as an error. The text is printed only if the command fails with ErrReported.
type stderrBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *stderrBuffer) Write(text []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(text)
}

func (b *stderrBuffer) printTo(w io.Writer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, _ = b.text.WriteTo(w)
}

// shouldBufferStderr reports whether the command has --json. Commands that run for minutes are
// exempt, so that they still print their progress and their random seed.
func shouldBufferStderr(command *kong.Context) bool {
	flag := FindFlag(command.Selected(), "json")
	isLong := slices.Contains([]string{"demo", "torture", "bench"}, command.Selected().Name)
	return flag != nil && flag.Target.Bool() && !isLong
}

// Note prints a message for people on stderr. It adds --dir to the commands in the message.
func (o Output) Note(dir, text string) {
	fmt.Fprintln(o.Err, "outlog:", WithDirFlag(text, dir))
}

// Showf prints a document as JSON if --json is set. Otherwise it prints the formatted text.
func (f JSONFlag) Showf(w io.Writer, document any, format string, args ...any) error {
	return f.Show(w, document, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, format, args...)
		return err
	})
}

// formatTimeMillis formats a time in UTC, with milliseconds.
func formatTimeMillis(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z") }

// formatTime formats a time in UTC, with whole seconds.
func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// formatSeconds formats a number of seconds as a duration for people.
func formatSeconds(seconds float64) string {
	return human.Duration(time.Duration(seconds * float64(time.Second)))
}

// FormatAggregate returns TYPE/ID, with unprintable characters escaped.
func FormatAggregate(aggregateType, id string) string {
	return human.Printable(aggregateType) + "/" + human.Printable(id)
}

// NonNil returns a copy of a list that JSON encodes as [], and not as null, if it is empty.
func NonNil[T any](list []T) []T { return append([]T{}, list...) }

// formatRate formats a number per second, with decimals only if it is below 10.
func formatRate(rate float64) string {
	if rate < 10 {
		return strconv.FormatFloat(rate, 'f', 2, 64)
	}
	return strconv.FormatFloat(rate, 'f', 0, 64)
}

// writeList prints each document as a line of JSON if asJSON is set. Otherwise it calls
// printText.
func writeList[T any](w io.Writer, asJSON bool, documents []T, printText func(io.Writer, []T) error) error {
	if !asJSON {
		return printText(w, documents)
	}
	for _, d := range documents {
		if err := terminal.WriteJSON(w, d); err != nil {
			return err
		}
	}
	return nil
}

// displayAction shows the stored action "redriven" as "retried", to match the command's name.
// The stored word cannot change, because it is a released JSON value.
func displayAction(action string) string { return strings.Replace(action, "redriven", "retried", 1) }
