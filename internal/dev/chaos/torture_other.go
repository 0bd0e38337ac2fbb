//go:build !linux

package chaos

import (
	"context"
	"errors"
	"math/rand/v2"
)

var errNoSmallDisk = errors.New("it needs a tmpfs, which only Linux has")

var errNoPrlimit = errors.New("it needs prlimit, which only Linux has")

func checkPrlimitSupport() error { return errNoPrlimit }

func (f *faultInjector) exhaustDescriptors(context.Context, *rand.Rand) error { return errNoPrlimit }

// smallDisk is only implemented on Linux.
type smallDisk struct{}

func CheckTmpfsSupport() error { return errNoSmallDisk }

func (f *faultInjector) fillDisk(context.Context, *rand.Rand) error { return errNoSmallDisk }

func (d *smallDisk) release(*faultInjector) {}
