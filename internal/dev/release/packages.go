package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

// writePackages writes the .deb and the .rpm of a binary for Linux.
func (b *binary) writePackages(out string, shared []file) error {
	contents := files.Contents{{Source: b.path, Destination: "/usr/bin/outlog", FileInfo: &files.ContentFileInfo{Mode: 0o755}}}
	for _, f := range shared {
		if f.place == "" {
			continue
		}
		c := &files.Content{Source: f.source, Destination: "/" + f.place, FileInfo: &files.ContentFileInfo{Mode: 0o644}}
		if strings.HasPrefix(f.place, "etc/") {
			c.Type = files.TypeConfigNoReplace
		}
		contents = append(contents, c)
	}
	for _, c := range contents {
		c.FileInfo.MTime = b.committed
	}
	for _, format := range []string{"deb", "rpm"} {
		if err := b.writePackage(out, format, contents); err != nil {
			return err
		}
	}
	return nil
}

func (b *binary) writePackage(out, format string, contents files.Contents) (err error) {
	packager, err := nfpm.Get(format)
	if err != nil {
		return err
	}
	arch := b.goarch
	if arch == "arm" {
		arch += goarm // nfpm translates the name only with its version
	}
	info := nfpm.WithDefaults(&nfpm.Info{
		Name: "outlog", Arch: arch, Platform: "linux", Version: b.version, MTime: b.committed,
		Section: "net", Priority: "optional", Maintainer: "outlog", License: "Apache-2.0",
		Description: "transactional outbox beside an application with SQLite\nDelivers the events that an application commits with its data: to webhooks,\ncommands, workers and NATS clients, in order and without loss.",
		Overridables: nfpm.Overridables{
			Contents:   contents,
			Recommends: []string{"ca-certificates"}, // for https webhooks
			Scripts: nfpm.Scripts{
				PostInstall: ownFile(b.root, "after-install.sh"), PreRemove: ownFile(b.root, "before-removal.sh"), PostRemove: ownFile(b.root, "after-removal.sh"),
			},
			RPM: nfpm.RPM{BuildHost: "localhost", Summary: "transactional outbox beside an application with SQLite"},
		},
	})
	f, err := os.Create(filepath.Join(out, packager.ConventionalFileName(info)))
	if err != nil {
		return err
	}
	return errors.Join(packager.Package(info, f), f.Close())
}
