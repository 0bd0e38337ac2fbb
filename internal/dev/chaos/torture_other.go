//go:build !linux

package chaos

import (
	"context"
	"errors"
	"math/rand/v2"
)

var errNoSmallDisk = errors.New("it needs a tmpfs, which only Linux has")

var errNoPrlimit = errors.New("it needs prlimit, which only Linux has")

func takeDescriptorsImpossible() error { return errNoPrlimit }

func (t *faultInjector) takeDescriptors(context.Context, *rand.Rand) error { return errNoPrlimit }

// smallDisk is only implemented on Linux.
type fullDisk struct{}

func FillDiskImpossible() error { return errNoSmallDisk }

func (t *faultInjector) fillDisk(context.Context, *rand.Rand) error { return errNoSmallDisk }

func (d *fullDisk) release(*faultInjector) {}
