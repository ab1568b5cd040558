package verify

// Scripts are what the probe runs inside, for the container that tests play.
type Scripts struct{ Write, Read, Overwrite, Remove, Owner, Mountinfo, Terminate, Link string }

// ProbeScripts returns them.
func ProbeScripts() Scripts {
	return Scripts{writeScript, readScript, overwriteScript, removeScript, ownerScript, mountinfoScript, terminateScript, linkScript}
}
