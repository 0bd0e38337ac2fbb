package terminal

import (
	"bytes"
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// Alarm at the end of a line, after its last cell, makes it red where colours are wanted. Only
// Cut and Paint understand it.
const Alarm = "\x01"

// Cut makes a terminal show each line in one row: wider lines are cut off, so that columns
// stay columns. A file or a pipe gets all.
func Cut(w io.Writer) io.Writer {
	l := Paint(w).(*lines)
	if f := terminalOf(w); f != nil {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width >= 20 {
			l.width = width
		}
	}
	return l
}

// Paint colours the lines that end with Alarm on a terminal, unless NO_COLOR is set.
func Paint(w io.Writer) io.Writer {
	return &lines{w: w, colour: terminalOf(w) != nil && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb"}
}

// Shows reports whether a writer leads to a terminal.
func Shows(w io.Writer) bool { return terminalOf(w) != nil }

// terminalOf returns the terminal that a writer leads to, nil if there is none.
func terminalOf(w io.Writer) *os.File {
	if s, ok := w.(*Screen); ok {
		w = s.file
	}
	if f, ok := w.(*os.File); ok && Is(f) {
		return f
	}
	return nil
}

// lines is a writer that transforms each line, and writes it once it is complete.
type lines struct {
	w      io.Writer
	width  int // 0: lines keep theirs
	colour bool
	line   []byte
}

func (l *lines) Write(p []byte) (int, error) {
	l.line = append(l.line, p...)
	for {
		end := bytes.IndexByte(l.line, '\n')
		if end < 0 {
			return len(p), nil
		}
		text, alarm := strings.CutSuffix(string(l.line[:end]), Alarm)
		l.line = l.line[end+1:]
		if line := []rune(text); l.width > 0 && len(line) > l.width {
			text = string(append(line[:l.width-1], '…'))
		}
		if alarm && l.colour {
			text = "\x1b[31m" + text + "\x1b[0m"
		}
		if _, err := io.WriteString(l.w, text+"\n"); err != nil {
			return 0, err
		}
	}
}

// Screen shows one text after the other in the same place of a terminal. It draws each
// text in one piece, so nothing flickers.
type Screen struct {
	bytes.Buffer
	file *os.File
}

// NewScreen returns the screen of a terminal, nil for anything else.
func NewScreen(w io.Writer) *Screen {
	f := terminalOf(w)
	if f == nil {
		return nil
	}
	return &Screen{file: f}
}

// Show shows what was written since it was last called.
func (s *Screen) Show() error {
	_, err := io.WriteString(s.file, over(s.String()))
	s.Reset()
	return err
}

// over writes a text over another one: from the upper left corner, with the rest of each
// line and of the screen erased.
func over(text string) string {
	return "\x1b[H" + strings.ReplaceAll(text, "\n", "\x1b[K\n") + "\x1b[J"
}
