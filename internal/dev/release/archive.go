package main

import (
	"archive/tar"
	"archive/zip"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// entry starts a file in an archive.
type entry func(name string, mode os.FileMode, size int64, modified time.Time) (io.Writer, error)

// format starts an archive. It returns the function that adds a file, and the one that ends
// the archive.
type format func(io.Writer) (entry, func() error)

// packed collects the files of an archive. write returns the errors of all earlier calls.
type packed struct {
	members []member
	err     error
}

type member struct {
	name string
	mode os.FileMode
	data []byte
}

func (p *packed) addText(name, text string) {
	p.members = append(p.members, member{name, 0o644, []byte(text)})
}

func (p *packed) addFile(name, source string, mode os.FileMode) {
	data, err := os.ReadFile(source)
	p.members = append(p.members, member{name, mode, data})
	p.err = errors.Join(p.err, err)
}

// addAll adds the files in dir that match the patterns, each with prefix before its name.
func (p *packed) addAll(prefix, dir string, patterns ...string) {
	for _, pattern := range patterns {
		names, err := fs.Glob(os.DirFS(dir), pattern)
		if len(names) == 0 {
			p.err = errors.Join(p.err, err, fmt.Errorf("%s has no file %s", dir, pattern))
		}
		for _, name := range names {
			p.addFile(prefix+name, filepath.Join(dir, name), 0o644)
		}
	}
}

func (p *packed) write(path string, start format, modified time.Time) error {
	if p.err != nil {
		return p.err
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	next, end := start(f)
	for _, m := range p.members {
		var w io.Writer
		if w, err = next(m.name, m.mode, int64(len(m.data)), modified); err == nil {
			_, err = w.Write(m.data)
		}
		if err != nil {
			break
		}
	}
	return errors.Join(err, end(), f.Close())
}

// writeArchive packs the binary with the manual and the other files: as a .zip for Windows,
// and otherwise as a .tar.gz.
func (b *binary) writeArchive(name string, files []file) error {
	var p packed
	p.addFile(b.folder()+"/"+b.program(), b.path, 0o755)
	for _, file := range files {
		p.addFile(b.folder()+"/"+file.archived(), file.source, 0o644)
	}
	if b.goos == "windows" {
		return p.write(name+".zip", zipped, b.committed)
	}
	return p.write(name+".tar.gz", tarGz, b.committed)
}

// program is the binary's file name.
func (b *binary) program() string {
	if b.goos == "windows" {
		return "outlog.exe"
	}
	return "outlog"
}

// folder is the directory that an archive unpacks to.
func (b *binary) folder() string { return "outlog-" + b.version }

func tarGz(f io.Writer) (entry, func() error) {
	z := gzip.NewWriter(f)
	t := tar.NewWriter(z)
	return func(name string, mode os.FileMode, size int64, modified time.Time) (io.Writer, error) {
		return t, t.WriteHeader(&tar.Header{Name: name, Mode: int64(mode), Size: size, ModTime: modified, Format: tar.FormatPAX})
	}, func() error { return errors.Join(t.Close(), z.Close()) }
}

func zipped(f io.Writer) (entry, func() error) {
	z := zip.NewWriter(f)
	return func(name string, mode os.FileMode, _ int64, modified time.Time) (io.Writer, error) {
		h := &zip.FileHeader{Name: name, Method: zip.Deflate, Modified: modified.UTC()}
		h.SetMode(mode)
		return z.CreateHeader(h)
	}, z.Close
}
