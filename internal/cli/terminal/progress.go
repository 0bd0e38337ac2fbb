package terminal

import (
	"io"
	"os"

	"github.com/schollz/progressbar/v3"

	"outlog/internal/base/platform"
)

// Progress is a progress bar. Its methods do nothing if the output is not a terminal.
type Progress struct{ bar *progressbar.ProgressBar }

// NewProgress shows a bar for work of known size.
func NewProgress(w io.Writer, total int, description string) Progress {
	return newBar(w, total, description, progressbar.OptionShowCount())
}

// NewByteProgress shows a bar that counts bytes.
func NewByteProgress(w io.Writer, total int64, description string) Progress {
	return newBar(w, int(total), description, progressbar.OptionShowBytes(true))
}

// NewSpinner shows a spinner for work of unknown size.
func NewSpinner(w io.Writer, description string) Progress { return newBar(w, -1, description) }

func newBar(w io.Writer, total int, description string, options ...progressbar.Option) Progress {
	f, ok := w.(*os.File)
	if !ok || !platform.IsTerminal(f) {
		return Progress{}
	}

	options = append(options,
		progressbar.OptionSetWriter(w),
		progressbar.OptionSetDescription(description),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSetRenderBlankState(true),
	)
	return Progress{progressbar.NewOptions(total, options...)}
}

// Add advances the bar by one step.
func (p Progress) Add() {
	if p.bar != nil {
		_ = p.bar.Add(1)
	}
}

// Set moves the bar to n.
func (p Progress) Set(n int64) {
	if p.bar != nil {
		_ = p.bar.Set64(n)
	}
}

// Describe changes the text next to the bar.
func (p Progress) Describe(description string) {
	if p.bar != nil {
		p.bar.Describe(description)
	}
}

// Finish removes the bar.
func (p Progress) Finish() {
	if p.bar != nil {
		_ = p.bar.Finish()
	}
}
