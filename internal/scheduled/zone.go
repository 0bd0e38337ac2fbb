package scheduled

import (
	"os"
	"strings"
	"sync"
	"time"
)

// unnamedLocal is the name that package time gives the machine's zone, unless TZ has named it.
const unnamedLocal = "Local"

// zoneName returns a name by which an operator knows a zone.
func zoneName(zone *time.Location) string {
	if zone.String() == unnamedLocal {
		return localZoneName()
	}
	return zone.String()
}

var localZoneName = sync.OnceValue(func() string {
	link, _ := os.Readlink("/etc/localtime") // Without a link, the abbreviations must do.
	return nameByLink(time.Local, link, time.Now().Year())
})

// nameByLink returns the name in the path of a zone's file, or else the zone's abbreviations, such as CET/CEST.
// The path can be wrong, because a container may have the host's file mounted over that of its own link.
func nameByLink(zone *time.Location, link string, year int) string {
	_, name, isZoneFile := strings.Cut(link, "zoneinfo/")
	named, err := time.LoadLocation(name)
	if err != nil {
		return abbreviations(zone, year)
	}
	if isZoneFile && abbreviations(named, year) == abbreviations(zone, year) {
		return name
	}
	return abbreviations(zone, year)
}

func abbreviations(zone *time.Location, year int) string {
	january, _ := time.Date(year, time.January, 1, 0, 0, 0, 0, zone).Zone()
	july, _ := time.Date(year, time.July, 1, 0, 0, 0, 0, zone).Zone()
	if january == july {
		return january
	}
	return january + "/" + july
}
