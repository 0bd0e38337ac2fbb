package terminal

import (
	"io"
	"os"

	"github.com/schollz/progressbar/v3"
)

// Progress is a bar on a terminal, and nothing anywhere else.
type Progress struct{ bar *progressbar.ProgressBar }

// NewProgress shows a bar for work of known size.
func NewProgress(w io.Writer, total int, what string) Progress {
	return newBar(w, total, what, progressbar.OptionShowCount())
}

// NewBytes shows a bar for so many bytes.
func NewBytes(w io.Writer, total int64, what string) Progress {
	return newBar(w, int(total), what, progressbar.OptionShowBytes(true))
}

// NewSpinner shows that work of unknown size goes on.
func NewSpinner(w io.Writer, what string) Progress { return newBar(w, -1, what) }

func newBar(w io.Writer, total int, what string, more ...progressbar.Option) Progress {
	f, ok := w.(*os.File)
	if !ok || !Is(f) {
		return Progress{}
	}
	return Progress{progressbar.NewOptions(total, append(more, progressbar.OptionSetWriter(w), progressbar.OptionSetDescription(what),
		progressbar.OptionClearOnFinish(), progressbar.OptionSetRenderBlankState(true))...)}
}

// Add counts one more as done.
func (p Progress) Add() {
	if p.bar != nil {
		_ = p.bar.Add(1)
	}
}

// Reach shows how much is done.
func (p Progress) Reach(n int64) {
	if p.bar != nil {
		_ = p.bar.Set64(n)
	}
}

// Describe shows what is being done.
func (p Progress) Describe(what string) {
	if p.bar != nil {
		p.bar.Describe(what)
	}
}

// Finish removes the bar.
func (p Progress) Finish() {
	if p.bar != nil {
		_ = p.bar.Finish()
	}
}
