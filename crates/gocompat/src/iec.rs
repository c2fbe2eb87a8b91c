//! Sizes in binary units, for rusd's own commands. etcdctl's output keeps Go's decimal units.

const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

/// Formats a size as `100 B`, `1.5 KiB` or `20 MiB`.
pub fn iec_bytes(size: u64) -> String {
    if size < 1024 {
        return format!("{size} B");
    }
    let power = size.ilog2() / 10;
    let value = size as f64 / (1u64 << (10 * power)) as f64;
    let unit = UNITS[power as usize];
    if value < 9.95 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[test]
fn sizes_use_binary_units() {
    let sizes = [0, 1023, 1024, 1500, 10_239, 20 << 20, 2 << 30, u64::MAX];
    let expected = ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "10 KiB", "20 MiB", "2.0 GiB", "16 EiB"];
    assert_eq!(sizes.map(iec_bytes), expected);
}
