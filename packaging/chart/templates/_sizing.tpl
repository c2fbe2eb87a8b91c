{{- /*
The MiB that a volume needs, if storage.size is less. The rule is that of `volume_bytes` in
crates/doctor/src/space.rs, whose test compares the three constants.
*/}}
{{- define "rusd.neededVolumeMiB" -}}
{{- $percent := 250 }}
{{- $sledPercent := 400 }}
{{- $baseMiB := 512 }}
{{- $flags := join " " .Values.flags }}
{{- if regexMatch "-rusd-(storage-format[= ][12]|compression[= ]none)" $flags }}{{ $percent = $sledPercent }}{{ end }}
{{- $quota := 0 }}
{{- range regexFindAll "-quota-backend-bytes[= ][^ ]+" $flags -1 }}
{{- $quota = int64 (regexReplaceAll ".*[= ]" . "") }}
{{- end }}
{{- $quota = $quota | default 2147483648 }}
{{- $needed := addf (divf (mulf $quota $percent) 100 1048576) $baseMiB }}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $size := toString .Values.storage.size }}
{{- $unit := regexFind "[A-Za-z]*$" $size }}
{{- if and (gt $quota 0) (hasKey $units $unit) }}
{{- if lt (divf (mulf (trimSuffix $unit $size) (get $units $unit)) 1048576) $needed }}{{ int64 (ceil $needed) }}{{ end }}
{{- end }}
{{- end }}
