package platform

// FileSystem describes the file system that holds a file or directory.
type FileSystem struct {
	Name             string `json:"name"`    // The type, such as "ext4", or "" if it is unknown.
	Network          bool   `json:"network"` // The files are stored on another machine.
	NetworkIsAssumed bool   `json:"-"`       // Network is only assumed, for an unknown FUSE file system.
	Memory           bool   `json:"memory"`  // The files are lost when the machine is switched off.
	ReadOnly         bool   `json:"read_only"`
}
