package terminal

import (
	"bytes"
	"io"
	"os"
	"strings"

	"golang.org/x/term"

	"outlog/internal/base/platform"
)

// Alarm is a marker that makes a line red. It goes at the very end of the line. Only the
// writers of Truncate and Colorize understand it.
const Alarm = "\x01"

// minWidth is the narrowest terminal on which lines are truncated.
const minWidth = 20

// ANSI escape sequences.
const (
	red               = "\x1b[31m"
	resetColour       = "\x1b[0m"
	cursorHome        = "\x1b[H"
	eraseRestOfLine   = "\x1b[K"
	eraseRestOfScreen = "\x1b[J"
)

// Truncate is like Colorize, and also cuts each line to the terminal's width, so that the rows
// of a table do not wrap. A file or a pipe gets whole lines.
func Truncate(w io.Writer) io.Writer {
	l := Colorize(w).(*lineWriter)
	f := terminalOf(w)
	if f == nil {
		return l
	}

	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return l
	}
	if width >= minWidth {
		l.width = width
	}
	return l
}

// Colorize returns a writer that removes the Alarm markers. On a terminal it shows the marked
// lines in red, unless NO_COLOR is set.
func Colorize(w io.Writer) io.Writer {
	wantsColour := os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb"
	return &lineWriter{w: w, usesColour: terminalOf(w) != nil && wantsColour}
}

// IsWriter reports whether w writes to a terminal.
func IsWriter(w io.Writer) bool { return terminalOf(w) != nil }

// terminalOf returns the terminal that w writes to, or nil.
func terminalOf(w io.Writer) *os.File {
	if s, ok := w.(*Screen); ok {
		w = s.file
	}
	if f, ok := w.(*os.File); ok && platform.IsTerminal(f) {
		return f
	}
	return nil
}

// lineWriter buffers each line until it is complete, and then truncates and colours it.
type lineWriter struct {
	w          io.Writer
	width      int // If it is 0, lines are not truncated.
	usesColour bool
	pending    []byte
}

func (l *lineWriter) Write(p []byte) (int, error) {
	l.pending = append(l.pending, p...)
	for {
		end := bytes.IndexByte(l.pending, '\n')
		if end < 0 {
			return len(p), nil
		}
		text, alarm := strings.CutSuffix(string(l.pending[:end]), Alarm)
		l.pending = l.pending[end+1:]

		if line := []rune(text); l.width > 0 && len(line) > l.width {
			text = string(append(line[:l.width-1], '…'))
		}
		if alarm && l.usesColour {
			text = red + text + resetColour
		}
		if _, err := io.WriteString(l.w, text+"\n"); err != nil {
			return 0, err
		}
	}
}

// Screen redraws a terminal in place, like the program watch. It buffers each frame and writes
// it in one piece, so that nothing flickers.
type Screen struct {
	bytes.Buffer
	file *os.File
}

// NewScreen returns a Screen for w, or nil if w is not a terminal.
func NewScreen(w io.Writer) *Screen {
	f := terminalOf(w)
	if f == nil {
		return nil
	}
	return &Screen{file: f}
}

// Redraw replaces the terminal's contents with the text that was written since the last call.
func (s *Screen) Redraw() error {
	_, err := io.WriteString(s.file, overwriteSequence(s.String()))
	s.Reset()
	return err
}

// overwriteSequence adds the escape sequences that draw text from the top left corner, and
// erase what is left of the previous frame.
func overwriteSequence(text string) string {
	return cursorHome + strings.ReplaceAll(text, "\n", eraseRestOfLine+"\n") + eraseRestOfScreen
}
