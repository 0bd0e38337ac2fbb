package main

import (
	"cmp"
	"errors"
	"os"

	"github.com/CycloneDX/cyclonedx-go"
)

// writeModules writes the bill of materials: the modules that Go says are in the binary.
func (b *binary) writeModules(name string) error {
	component := func(kind cyclonedx.ComponentType, path, version string) cyclonedx.Component {
		url := "pkg:golang/" + path + "@" + version
		return cyclonedx.Component{BOMRef: url, Type: kind, Name: path, Version: version, PackageURL: url}
	}
	program := component(cyclonedx.ComponentTypeApplication, b.info.Main.Path, b.info.Main.Version)
	modules := []cyclonedx.Component{component(cyclonedx.ComponentTypeLibrary, "std", b.info.GoVersion)}
	for _, m := range b.info.Deps {
		m = cmp.Or(m.Replace, m)
		modules = append(modules, component(cyclonedx.ComponentTypeLibrary, m.Path, m.Version))
	}
	bom := cyclonedx.NewBOM()
	bom.Metadata = &cyclonedx.Metadata{Timestamp: b.committed.UTC().Format("2006-01-02T15:04:05Z"), Component: &program}
	bom.Components = &modules
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	return errors.Join(cyclonedx.NewBOMEncoder(f, cyclonedx.BOMFileFormatJSON).SetPretty(true).Encode(bom), f.Close())
}
