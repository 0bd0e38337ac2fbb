//go:build (unix && !linux) || asmacos

package appfile

import "os"

func syncData(f *os.File) error { return f.Sync() }
