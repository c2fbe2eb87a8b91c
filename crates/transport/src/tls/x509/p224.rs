//! Validates a P-224 public key. It verifies nothing here, but Go rejects a whole chain in which
//! even an unused certificate has an invalid one. aws-lc-rs does not expose this curve.

use rsa::BoxedUint;

/// The curve is y² = x³ - 3x + B, modulo P.
const P: &str = "00000000ffffffffffffffffffffffffffffffff000000000000000000000001";
const B: &str = "00000000b4050a850c04b3abf54132565044b0b7d7bfd8ba270b39432355ffb4";
const PRECISION_BITS: u32 = 256;
const COORDINATE_BYTES: usize = 28;

/// Whether `key` is an uncompressed point on the curve.
pub fn is_on_curve(key: &[u8]) -> bool {
    let ([x, y], []) = key.strip_prefix(&[4]).unwrap_or_default().as_chunks::<COORDINATE_BYTES>()
    else {
        return false;
    };
    let [x, y] = [x, y].map(|at| BoxedUint::from_be_slice(at, PRECISION_BITS).expect("it fits"));
    let [p, b] = [P, B].map(|hex| BoxedUint::from_be_hex(hex, PRECISION_BITS).expect("it is hex"));
    if x >= p || y >= p {
        return false;
    }
    let p = &p.to_nz().expect("a prime");
    let triple = x.add_mod(&x, p).add_mod(&x, p);
    y.square_mod(p) == x.square_mod(p).mul_mod(&x, p).sub_mod(&triple, p).add_mod(&b, p)
}

#[test]
fn the_generator_is_on_the_curve_unless_it_is_altered() {
    let hex = "04b70e0cbd6bb4bf7f321390b94a03c1d356c21122343280d6115c1d21\
               bd376388b5f723fb4c22dfe6cd4375a05a07476444d5819985007e34";
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("it is hex");
    let key: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
    assert!(is_on_curve(&key));
    for at in 0..key.len() {
        let mut altered = key.clone();
        altered[at] ^= 1;
        assert!(!is_on_curve(&altered) && !is_on_curve(&key[..at]), "byte {at}");
    }
    assert!(!is_on_curve(&[&[4][..], &[0xff; 56]].concat()));
}
