package terminal

import (
	"io"
	"os"

	"github.com/schollz/progressbar/v3"
)

// Progress is a progress bar. Its methods do nothing if the output is not a terminal.
type Progress struct{ bar *progressbar.ProgressBar }

// NewProgress shows a bar for work of known size.
func NewProgress(w io.Writer, total int, what string) Progress {
	return newBar(w, total, what, progressbar.OptionShowCount())
}

// NewByteProgress shows a bar that counts bytes.
func NewBytes(w io.Writer, total int64, what string) Progress {
	return newBar(w, int(total), what, progressbar.OptionShowBytes(true))
}

// NewSpinner shows a spinner for work of unknown size.
func NewSpinner(w io.Writer, what string) Progress { return newBar(w, -1, what) }

func newBar(w io.Writer, total int, what string, more ...progressbar.Option) Progress {
	f, ok := w.(*os.File)
	if !ok || !Is(f) {
		return Progress{}
	}

	more = append(more,
		progressbar.OptionSetWriter(w),
		progressbar.OptionSetDescription(what),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSetRenderBlankState(true),
	)
	return Progress{progressbar.NewOptions(total, more...)}
}

// Add advances the bar by one step.
func (p Progress) Add() {
	if p.bar != nil {
		_ = p.bar.Add(1)
	}
}

// Set moves the bar to n.
func (p Progress) Reach(n int64) {
	if p.bar != nil {
		_ = p.bar.Set64(n)
	}
}

// Describe changes the text next to the bar.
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
