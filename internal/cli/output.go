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

	"outlog/internal/cli/terminal"
)

// jsonFlag is the flag of all commands that can print JSON.
type jsonFlag struct {
	JSON bool `name:"json" help:"Print one line of JSON per document."`
}

// write prints a document: as JSON, or as print does for people.
func (f jsonFlag) write(w io.Writer, document any, print func(io.Writer) error) error {
	if f.JSON {
		return writeJSON(w, document)
	}
	return print(w)
}

// heldRemarks is the stderr of a command with --json. Scripts take any text on stderr for an error, so
// it is printed only if the command fails and has given the reason there.
type heldRemarks struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (h *heldRemarks) Write(text []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.text.Write(text)
}

func (h *heldRemarks) printTo(w io.Writer) {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, _ = h.text.WriteTo(w)
}

// holdsRemarks reports whether a command line has asked for JSON. The commands that run for minutes still
// print their progress, and the seed with which to repeat them.
func holdsRemarks(command *kong.Context) bool {
	flag := findFlag(command.Selected(), "json")
	isLong := slices.Contains([]string{"demo", "torture", "bench"}, command.Selected().Name)
	return flag != nil && flag.Target.Bool() && !isLong
}

// note prints a remark for people on stderr, with dir added to the command lines in it.
func (o output) note(dir, text string) {
	fmt.Fprintln(o.Err, "outlog:", inDir(text, dir))
}

// say is write for a document whose text form is one sentence.
func (f jsonFlag) say(w io.Writer, document any, format string, args ...any) error {
	return f.write(w, document, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, format, args...)
		return err
	})
}

// Output helpers of the commands.
var (
	writeJSON   = terminal.WriteJSON
	newTable    = terminal.NewTable
	newList     = terminal.NewList
	newProgress = terminal.NewProgress
	newBytes    = terminal.NewBytes
	newSpinner  = terminal.NewSpinner
)

// stamp writes a time as people read it.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z") }

// second is stamp without fractions, for lists.
func second(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// rateText writes a number per second as people read it.
func rateText(rate float64) string {
	if rate < 10 {
		return strconv.FormatFloat(rate, 'f', 2, 64)
	}
	return strconv.FormatFloat(rate, 'f', 0, 64)
}

// show is jsonFlag.write for a list: each document is a line of JSON.
func show[T any](w io.Writer, asJSON bool, documents []T, print func(io.Writer, []T) error) error {
	if !asJSON {
		return print(w, documents)
	}
	for _, d := range documents {
		if err := writeJSON(w, d); err != nil {
			return err
		}
	}
	return nil
}

// todaysWord names an action as the commands do. Its stored name is a released JSON value.
func todaysWord(action string) string { return strings.Replace(action, "redriven", "retried", 1) }
