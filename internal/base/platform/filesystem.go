package platform

// FileSystem is what a directory is on.
type FileSystem struct {
	Name     string `json:"name"`      // "ext4", "NFS", …; "" where the operating system is not asked
	Network  bool   `json:"network"`   // its files are another machine's
	Unsure   bool   `json:"-"`         // Network is a guess: it is served by a program that is not known
	Memory   bool   `json:"memory"`    // nothing of it is left when the machine has been off
	ReadOnly bool   `json:"read_only"` // nothing can be written
}
