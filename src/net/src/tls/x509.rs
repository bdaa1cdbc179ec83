//! Safe wrappers around AWS-LC's X.509 parser and chain verifier, which aws-lc-rs does not expose.
//!
//! This module contains all of the crate's `unsafe` code. Every object that AWS-LC
//! allocates is freed by an [`Owned`], and no pointer escapes without the lifetime of its owner.
//! The `memory-safety` nightly stage checks the module under Valgrind. The functions are documented
//! in AWS-LC's `include/openssl/x509.h`.

#![expect(unsafe_code, reason = "calls AWS-LC's C API")]

use aws_lc_sys as ffi;
use std::ffi::{CStr, c_int, c_long, c_ulong};
use std::ptr::{NonNull, null_mut};

#[cfg(test)]
thread_local! {
    /// The number of calls of [`X509::alternative_names`], which lets tests bound that work.
    pub(super) static SAN_DECODINGS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// An object that AWS-LC allocated, and the function that frees it.
struct Owned<T> {
    pointer: NonNull<T>,
    free: unsafe extern "C" fn(*mut T),
}

impl<T> Owned<T> {
    /// Takes ownership of `pointer`. Returns `None` if it is null, which is how AWS-LC fails.
    ///
    /// # Safety
    /// The caller must own `pointer`, and `free` must be its destructor.
    unsafe fn new(pointer: *mut T, free: unsafe extern "C" fn(*mut T)) -> Option<Owned<T>> {
        NonNull::new(pointer).map(|pointer| Owned { pointer, free })
    }

    fn get(&self) -> *mut T {
        self.pointer.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: guaranteed by the caller of `new`.
        unsafe { (self.free)(self.get()) }
    }
}

/// An attribute of a subject or issuer name, such as `CN=alice`.
pub(super) struct Attribute<'a> {
    pub(super) is_common_name: bool,
    /// The ASN.1 string type, such as `V_ASN1_UTF8STRING`.
    pub(super) string_type: c_int,
    pub(super) value: &'a [u8],
}

/// A subject alternative name (SAN), or the pattern of a name constraint (RFC 5280, 4.2.1.6).
#[derive(Clone, Debug)]
pub(super) enum GeneralName {
    Dns(Vec<u8>),
    Email(Vec<u8>),
    Uri(Vec<u8>),
    /// The address in network byte order. In a constraint, the mask follows it.
    Ip(Vec<u8>),
    Other,
}

/// The patterns with which a CA restricts the names in the certificates below it.
#[derive(Default)]
pub(super) struct NameConstraints {
    pub(super) is_critical: bool,
    pub(super) permitted: Vec<GeneralName>,
    pub(super) excluded: Vec<GeneralName>,
}

/// A certificate's public key.
pub(super) struct PublicKey<'a> {
    /// The DER-encoded `AlgorithmIdentifier`.
    pub(super) algorithm: Vec<u8>,
    /// The key in that algorithm's format, such as a curve point.
    pub(super) bytes: &'a [u8],
    /// The size of the modulus, if this is an RSA key.
    pub(super) rsa_bits: Option<c_int>,
}

/// Why `X509_verify_cert` rejected a chain.
pub(super) struct VerifyError {
    /// One of the `X509_V_ERR_*` constants.
    pub(super) code: c_int,
    /// AWS-LC's description of `code`.
    pub(super) message: String,
    /// The certificate that caused the error.
    pub(super) certificate: X509,
}

/// A reference to a certificate that AWS-LC has parsed. Extensions are decoded on first use.
pub(super) struct X509(Owned<ffi::X509>);

// SAFETY: AWS-LC allows concurrent calls of non-mutating functions on one `X509`, and this module
// calls no others. The reference count is atomic, and the extension cache has its own lock.
unsafe impl Send for X509 {}
// SAFETY: as for `Send`.
unsafe impl Sync for X509 {}

impl Clone for X509 {
    fn clone(&self) -> X509 {
        // SAFETY: the certificate is valid.
        unsafe { X509::share(self.0.get()) }.expect("certificate should not be null")
    }
}

impl PartialEq for X509 {
    /// Compares the SHA-256 hashes of the encoded certificates.
    fn eq(&self, other: &X509) -> bool {
        // SAFETY: both certificates are valid.
        unsafe { ffi::X509_cmp(self.0.get(), other.0.get()) == 0 }
    }
}

impl X509 {
    /// Parses the certificate at the start of `der`, and also returns the bytes that follow it.
    pub(super) fn parse(der: &[u8]) -> Option<(X509, &[u8])> {
        // SAFETY: the functions are the parser and the destructor of the same type.
        let (certificate, rest) = unsafe { decode(der, ffi::d2i_X509, ffi::X509_free) }?;
        Some((X509(certificate), rest))
    }

    /// Adds a reference to a certificate that another object owns.
    ///
    /// # Safety
    /// `certificate` must be null or valid.
    unsafe fn share(certificate: *mut ffi::X509) -> Option<X509> {
        // SAFETY: `X509_free` drops the reference that is added here.
        unsafe {
            let shared = Owned::new(certificate, ffi::X509_free)?;
            ffi::X509_up_ref(certificate);
            Some(X509(shared))
        }
    }

    pub(super) fn subject(&self) -> Name<'_> {
        // SAFETY: a parsed certificate has a subject, and owns it.
        Name(unsafe { &*ffi::X509_get_subject_name(self.0.get()) })
    }

    pub(super) fn issuer(&self) -> Name<'_> {
        // SAFETY: a parsed certificate has an issuer, and owns it.
        Name(unsafe { &*ffi::X509_get_issuer_name(self.0.get()) })
    }

    /// The absolute value of the serial number, big-endian.
    pub(super) fn serial(&self) -> &[u8] {
        // SAFETY: a parsed certificate has a serial number, and owns it.
        unsafe { contents(ffi::X509_get0_serialNumber(self.0.get())) }
    }

    pub(super) fn has_negative_serial(&self) -> bool {
        // SAFETY: a parsed certificate has a serial number.
        let kind = unsafe { ffi::ASN1_STRING_type(ffi::X509_get0_serialNumber(self.0.get())) };
        kind == ffi::V_ASN1_NEG_INTEGER
    }

    /// The first and last second of the validity period, as Unix timestamps.
    pub(super) fn validity(&self) -> Option<(i64, i64)> {
        let mut first = 0;
        let mut last = 0;
        // SAFETY: a parsed certificate has both times.
        let is_valid = unsafe {
            ffi::ASN1_TIME_to_posix(ffi::X509_get0_notBefore(self.0.get()), &mut first) == 1
                && ffi::ASN1_TIME_to_posix(ffi::X509_get0_notAfter(self.0.get()), &mut last) == 1
        };
        is_valid.then_some((first, last))
    }

    /// The DER-encoded `SubjectPublicKeyInfo`.
    pub(super) fn public_key_info(&self) -> Vec<u8> {
        // SAFETY: a parsed certificate has this field, even if its key is unusable.
        unsafe { encode(|out| ffi::i2d_X509_PUBKEY(ffi::X509_get_X509_PUBKEY(self.0.get()), out)) }
    }

    /// Returns `None` if the key is malformed or AWS-LC does not know its algorithm.
    pub(super) fn public_key(&self) -> Option<PublicKey<'_>> {
        let mut algorithm = null_mut();
        // SAFETY: the certificate owns the key, its encoding and its algorithm.
        unsafe {
            let key = NonNull::new(ffi::X509_get0_pubkey(self.0.get()))?.as_ptr();
            let is_rsa = ffi::EVP_PKEY_id(key) == ffi::EVP_PKEY_RSA;
            let info = ffi::X509_get_X509_PUBKEY(self.0.get());
            ffi::X509_PUBKEY_get0_param(null_mut(), null_mut(), null_mut(), &mut algorithm, info);

            Some(PublicKey {
                algorithm: encode(|out| ffi::i2d_X509_ALGOR(algorithm, out)),
                bytes: contents(ffi::X509_get0_pubkey_bitstr(self.0.get())),
                rsa_bits: is_rsa.then(|| ffi::EVP_PKEY_bits(key)),
            })
        }
    }

    /// The DER-encoded `AlgorithmIdentifier` of the issuer's signature.
    pub(super) fn signature_algorithm(&self) -> Vec<u8> {
        // SAFETY: a parsed certificate has this field.
        unsafe { encode(|out| ffi::i2d_X509_ALGOR(ffi::X509_get0_tbs_sigalg(self.0.get()), out)) }
    }

    /// Whether the signature was made with `issuer`'s key.
    pub(super) fn is_signed_by(&self, issuer: &X509) -> bool {
        // SAFETY: both certificates are valid, and `issuer` owns the key.
        unsafe {
            let key = ffi::X509_get0_pubkey(issuer.0.get());
            !key.is_null() && ffi::X509_verify(self.0.get(), key) == 1
        }
    }

    /// Whether the basic constraints and the key usage allow signing certificates.
    pub(super) fn is_ca(&self) -> bool {
        // SAFETY: the certificate is valid.
        unsafe { ffi::X509_check_ca(self.0.get()) == 1 }
    }

    /// The maximum number of intermediate CAs below this certificate, if it has a limit.
    pub(super) fn path_length(&self) -> Option<usize> {
        // SAFETY: the certificate is valid. The result is -1 if there is no limit.
        usize::try_from(unsafe { ffi::X509_get_pathlen(self.0.get()) }).ok()
    }

    /// Whether an extension that AWS-LC enforces is malformed or repeated.
    pub(super) fn has_invalid_extension(&self) -> bool {
        // SAFETY: the certificate is valid.
        let flags = unsafe { ffi::X509_get_extension_flags(self.0.get()) };
        flags & ffi::EXFLAG_INVALID as u32 != 0
    }

    /// The extended key usages as `XKU_*` bits, all of which are set if there is no such extension.
    pub(super) fn extended_key_usage(&self) -> u32 {
        // SAFETY: the certificate is valid.
        unsafe { ffi::X509_get_extended_key_usage(self.0.get()) }
    }

    /// The encoded value of the first extension of the type `nid`, a `NID_*` constant.
    pub(super) fn extension(&self, nid: c_int) -> Option<&[u8]> {
        // SAFETY: `X509_get_ext` returns null for the index -1, which means "not found". The
        // certificate owns its extensions.
        unsafe {
            let index = ffi::X509_get_ext_by_NID(self.0.get(), nid, -1);
            let extension = NonNull::new(ffi::X509_get_ext(self.0.get(), index))?;
            Some(contents(ffi::X509_EXTENSION_get_data(extension.as_ptr())))
        }
    }

    /// Returns the SANs, or `None` if the extension is not valid DER.
    ///
    /// `is_der` cannot recognize a SAN in segments, because its tag does not reveal that it is a
    /// string. Encoding the names again joins the segments, so the result differs.
    pub(super) fn alternative_names(&self) -> Option<Vec<GeneralName>> {
        #[cfg(test)]
        SAN_DECODINGS.set(SAN_DECODINGS.get() + 1);
        let Some(der) = self.extension(ffi::NID_subject_alt_name) else { return Some(Vec::new()) };

        // SAFETY: the functions belong to the same type, which is a stack of `GENERAL_NAME`.
        unsafe {
            let (names, _) = decode(der, ffi::d2i_GENERAL_NAMES, ffi::GENERAL_NAMES_free)?;
            if encode(|out| ffi::i2d_GENERAL_NAMES(names.get(), out)) != der {
                return None;
            }
            Some(elements(names.get().cast()).map(|name| general_name(name)).collect())
        }
    }

    /// The name constraints, which are empty if the extension is missing or invalid.
    pub(super) fn name_constraints(&self) -> NameConstraints {
        let mut critical = 0;
        // SAFETY: this NID decodes to a new `NAME_CONSTRAINTS`, which owns two optional stacks of
        // `GENERAL_SUBTREE`.
        unsafe {
            let nid = ffi::NID_name_constraints;
            let decoded = ffi::X509_get_ext_d2i(self.0.get(), nid, &mut critical, null_mut());
            let Some(constraints) = Owned::new(decoded.cast(), ffi::NAME_CONSTRAINTS_free) else {
                return NameConstraints::default();
            };

            let patterns = |list: *mut ffi::stack_st_GENERAL_SUBTREE| {
                let subtrees = elements::<ffi::GENERAL_SUBTREE>(list.cast());
                subtrees.map(|subtree| general_name((*subtree).base)).collect()
            };
            NameConstraints {
                is_critical: critical == 1,
                permitted: patterns((*constraints.get()).permittedSubtrees),
                excluded: patterns((*constraints.get()).excludedSubtrees),
            }
        }
    }

    /// Builds and verifies a chain from this certificate to `anchor`, which is trusted whether or
    /// not it is self-signed. `now` is a Unix timestamp in seconds. Returns the chain, leaf first.
    ///
    /// This checks signatures, dates, CA flags, path lengths, critical extensions, name constraints
    /// and policies. It does not check extended key usages, key sizes or revocation.
    pub(super) fn verify(
        &self,
        intermediates: &[&X509],
        anchor: &X509,
        now: i64,
    ) -> Result<Vec<X509>, VerifyError> {
        const FLAGS: c_int = ffi::X509_V_FLAG_PARTIAL_CHAIN | ffi::X509_V_FLAG_POLICY_CHECK;
        // As in Go, the common name is never a host name, so DNS constraints do not apply to it.
        const HOST_FLAGS: u32 = ffi::X509_CHECK_FLAG_NEVER_CHECK_SUBJECT as u32;

        let untrusted = stack_of(intermediates);
        let trusted = stack_of(&[anchor]);

        // SAFETY: the context borrows the store, the stacks and the certificates, and is dropped
        // before them. It owns the chain, whose certificates are shared before it is dropped.
        unsafe {
            let store = Owned::new(ffi::X509_STORE_new(), ffi::X509_STORE_free).expect(ALLOCATES);
            let owner = Owned::new(ffi::X509_STORE_CTX_new(), ffi::X509_STORE_CTX_free);
            let context = owner.as_ref().expect(ALLOCATES).get();
            let status = ffi::X509_STORE_CTX_init(
                context,
                store.get(),
                self.0.get(),
                untrusted.get().cast(),
            );
            assert_eq!(status, 1, "{ALLOCATES}");

            ffi::X509_STORE_CTX_set0_trusted_stack(context, trusted.get().cast());
            ffi::X509_STORE_CTX_set_flags(context, FLAGS as c_ulong);
            ffi::X509_STORE_CTX_set_time_posix(context, 0, now);
            let parameters = ffi::X509_STORE_CTX_get0_param(context);
            ffi::X509_VERIFY_PARAM_set_hostflags(parameters, HOST_FLAGS);

            // If a CA requires a policy, any policy suffices. The object is static, so giving it to
            // the context does not free it.
            let any_policy = ffi::OBJ_nid2obj(ffi::NID_any_policy);
            assert_eq!(
                ffi::X509_VERIFY_PARAM_add0_policy(parameters, any_policy),
                1,
                "{ALLOCATES}"
            );

            if ffi::X509_verify_cert(context) == 1 {
                let chain = elements(ffi::X509_STORE_CTX_get0_chain(context).cast());
                return Ok(chain.filter_map(|certificate| X509::share(certificate)).collect());
            }

            let code = ffi::X509_STORE_CTX_get_error(context);
            let message = CStr::from_ptr(ffi::X509_verify_cert_error_string(code.into()));
            let certificate = X509::share(ffi::X509_STORE_CTX_get_current_cert(context));
            Err(VerifyError {
                code,
                message: message.to_string_lossy().into_owned(),
                certificate: certificate.unwrap_or_else(|| self.clone()),
            })
        }
    }
}

/// A certificate's subject or issuer.
pub(super) struct Name<'a>(&'a ffi::X509_NAME);

impl<'a> Name<'a> {
    /// The name exactly as it is encoded in the certificate.
    pub(super) fn der(&self) -> Vec<u8> {
        // SAFETY: encoding a name that has not been modified since parsing does not mutate it.
        unsafe { encode(|out| ffi::i2d_X509_NAME(std::ptr::from_ref(self.0).cast_mut(), out)) }
    }

    /// The attributes, in the order of their encoding.
    pub(super) fn attributes(&self) -> Vec<Attribute<'a>> {
        // SAFETY: the indexes are in range, and the name owns its entries and their values.
        unsafe {
            let attributes = (0..ffi::X509_NAME_entry_count(self.0)).map(|index| {
                let entry = ffi::X509_NAME_get_entry(self.0, index);
                let nid = ffi::OBJ_obj2nid(ffi::X509_NAME_ENTRY_get_object(entry));
                let value = ffi::X509_NAME_ENTRY_get_data(entry);
                Attribute {
                    is_common_name: nid == ffi::NID_commonName,
                    string_type: ffi::ASN1_STRING_type(value),
                    value: contents(value),
                }
            });
            attributes.collect()
        }
    }
}

/// Parses the certificate revocation list (CRL) at the start of `der`. Returns its serial numbers
/// in the format of [`X509::serial`], and the bytes that follow it.
pub(super) fn parse_crl(der: &[u8]) -> Option<(Vec<Vec<u8>>, &[u8])> {
    // SAFETY: the functions belong to the same type, which owns its stack of `X509_REVOKED`.
    unsafe {
        let (list, rest) = decode(der, ffi::d2i_X509_CRL, ffi::X509_CRL_free)?;
        let entries = elements::<ffi::X509_REVOKED>(ffi::X509_CRL_get_REVOKED(list.get()).cast());
        let serials = entries.map(|entry| contents(ffi::X509_REVOKED_get0_serialNumber(entry)));
        Some((serials.map(<[u8]>::to_vec).collect(), rest))
    }
}

/// Returns the tag and contents of the first value, and the bytes that follow it. Fails unless the
/// tag and the length have their shortest form.
pub(super) fn read_der_value(values: &[u8]) -> Option<(u32, &[u8], &[u8])> {
    let mut unread = ffi::CBS { data: values.as_ptr(), len: values.len() };
    let mut contents = unread;
    let mut tag = 0;
    // SAFETY: `unread` describes the slice, and the call only advances through it.
    if unsafe { ffi::CBS_get_any_asn1(&mut unread, &mut contents, &mut tag) } != 1 {
        return None;
    }

    let (value, rest) = values.split_at(values.len() - unread.len);
    Some((tag, &value[value.len() - contents.len..], rest))
}

/// These calls fail only if memory is exhausted, which aborts Rust code too.
const ALLOCATES: &str = "AWS-LC should be able to allocate";

/// Returns a stack that borrows `certificates`, and so must not outlive them.
fn stack_of(certificates: &[&X509]) -> Owned<ffi::OPENSSL_STACK> {
    // SAFETY: `OPENSSL_sk_free` frees the stack, but not its elements.
    unsafe {
        let stack = Owned::new(ffi::OPENSSL_sk_new_null(), ffi::OPENSSL_sk_free).expect(ALLOCATES);
        for certificate in certificates {
            let length = ffi::OPENSSL_sk_push(stack.get(), certificate.0.get().cast());
            assert_ne!(length, 0, "{ALLOCATES}");
        }
        stack
    }
}

/// Iterates over a stack. A null stack is empty.
///
/// # Safety
/// `stack` must be null, or hold elements of the type `T` and outlive the iterator.
unsafe fn elements<T>(stack: *const ffi::OPENSSL_STACK) -> impl Iterator<Item = *mut T> {
    // SAFETY: `OPENSSL_sk_num` accepts null, and the indexes are in range.
    unsafe { (0..ffi::OPENSSL_sk_num(stack)).map(move |i| ffi::OPENSSL_sk_value(stack, i).cast()) }
}

/// Returns the bytes of an ASN.1 string or integer.
///
/// # Safety
/// `string` must be valid for the lifetime `'a`.
unsafe fn contents<'a>(string: *const ffi::ASN1_STRING) -> &'a [u8] {
    // SAFETY: the data has the given length, and can be null only if it is empty.
    unsafe {
        match usize::try_from(ffi::ASN1_STRING_length(string)) {
            Ok(0) | Err(_) => &[],
            Ok(length) => std::slice::from_raw_parts(ffi::ASN1_STRING_get0_data(string), length),
        }
    }
}

/// Copies a `GENERAL_NAME`.
///
/// # Safety
/// `name` must be valid.
unsafe fn general_name(name: *const ffi::GENERAL_NAME) -> GeneralName {
    let mut kind = 0;
    // SAFETY: the value is an `ASN1_STRING` for these four kinds.
    unsafe {
        let value = ffi::GENERAL_NAME_get0_value(name, &mut kind).cast();
        match kind {
            ffi::GEN_DNS => GeneralName::Dns(contents(value).to_vec()),
            ffi::GEN_EMAIL => GeneralName::Email(contents(value).to_vec()),
            ffi::GEN_URI => GeneralName::Uri(contents(value).to_vec()),
            ffi::GEN_IPADD => GeneralName::Ip(contents(value).to_vec()),
            _ => GeneralName::Other,
        }
    }
}

/// Calls a `d2i_*` parser on the start of `der`, and also returns the bytes that it did not read.
///
/// # Safety
/// `free` must be the destructor for the objects that `parser` returns.
unsafe fn decode<T>(
    der: &[u8],
    parser: unsafe extern "C" fn(*mut *mut T, *mut *const u8, c_long) -> *mut T,
    free: unsafe extern "C" fn(*mut T),
) -> Option<(Owned<T>, &[u8])> {
    let length = c_long::try_from(der.len()).ok()?;
    let mut cursor = der.as_ptr();

    // SAFETY: the parser reads at most `length` bytes, and copies what it keeps.
    let object = unsafe { Owned::new(parser(null_mut(), &mut cursor, length), free) }?;
    Some((object, &der[cursor.addr() - der.as_ptr().addr()..]))
}

/// Returns the output of an `i2d_*` encoder, which is empty if the encoder fails.
///
/// # Safety
/// Given the address of a null pointer, `encoder` must store a new buffer there and return its
/// length, as all `i2d_*` functions do.
unsafe fn encode(encoder: impl FnOnce(*mut *mut u8) -> c_int) -> Vec<u8> {
    let mut buffer = null_mut();
    let length = encoder(&raw mut buffer);

    // SAFETY: the buffer has that length, and belongs to the caller of the encoder.
    unsafe {
        let owner = Owned::new(buffer.cast(), ffi::OPENSSL_free);
        match (&owner, usize::try_from(length)) {
            (Some(_), Ok(length)) => std::slice::from_raw_parts(buffer, length).to_vec(),
            _ => Vec::new(),
        }
    }
}
