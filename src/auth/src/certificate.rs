// SPDX-License-Identifier: Apache-2.0
//! The user name and the tenant in a client certificate that the listener or a trusted proxy has verified.

use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_port::auth::Identity;
use corqtt_settings::{CertificateTenant, CertificateUser};
use corqtt_transport::proxy;
use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::AttributeTypeAndValue;

use super::refusal::Refusal;

/// Removes a certificate that a proxy has not named, so that the client logs in as one without. Returns whether there was one.
pub(super) fn remove_unnamed(client: &mut Identity) -> bool {
    let is_unnamed = |shown: &mut Box<[u8]>| **shown == *proxy::UNNAMED_CERTIFICATE;
    client.certificate.take_if(is_unnamed).is_some()
}

/// Adds to the refusal of such a client why its certificate has not counted.
pub(super) fn explain_unnamed(refusal: &Refusal) -> Refusal {
    let cause = format!(
        "{}; the load balancer has verified a certificate, but sent no common name: HAProxy needs send-proxy-v2-ssl-cn, and the certificate a CN",
        refusal.cause()
    );
    Refusal::new(refusal.reason, cause)
}

/// The user name that `auth.certificate-user` selects; `None` if that setting is off.
///
/// # Errors
/// The certificate has no such name, or the name cannot be a user name.
pub(super) fn user(der: &[u8], from: CertificateUser) -> Result<Option<Arc<str>>, Refusal> {
    let (find, kind): (fn(&X509Certificate<'_>) -> Name, _) = match from {
        CertificateUser::Off => return Ok(None),
        CertificateUser::CommonName => (common_name, "common name"),
        CertificateUser::AlternativeName => (dns_name, "DNS name"),
    };
    let name = match proxy::common_name(der).filter(|_| from == CertificateUser::CommonName) {
        Some(name) => proxied_name(name),
        None => find(&parse(der)?),
    };
    let cause = match name {
        Ok(name) if is_user_name(&name) => return Ok(Some(name.into())),
        Ok(name) if name.is_empty() => "the name is empty",
        Ok(_) => "the name has a NUL character, or more than 65,535 bytes",
        Err(cause) => cause,
    };
    Err(Refusal::login(format!(
        "the certificate has no usable {kind}: {cause}"
    )))
}

/// The tenant that `auth.certificate-tenant` selects; `None` if that setting is off, or the subject has no such part.
///
/// # Errors
/// The part is no valid name, or is there twice.
pub(super) fn tenant(der: &[u8], from: CertificateTenant) -> Result<Option<Box<str>>, Refusal> {
    if from == CertificateTenant::Off {
        return Ok(None);
    }
    let certificate = parse(der)?;
    let subject = certificate.subject();
    let parts: Vec<_> = match from {
        CertificateTenant::OrganizationalUnit => {
            subject.iter_organizational_unit().map(text_of).collect()
        }
        _ => subject.iter_organization().map(text_of).collect(),
    };
    match &parts[..] {
        [] => Ok(None),
        [Ok(name)] if namespace::is_name(name) => Ok(Some(name.as_str().into())),
        _ => Err(Refusal::revoked(format!(
            "the {} of the certificate's subject must be there once, and be a tenant's name",
            from.name().to_uppercase()
        ))),
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Refusal> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der)
        .map_err(|error| Refusal::login(format!("the certificate cannot be parsed: {error}")))?;
    Ok(certificate)
}

/// Whether CONNECT could have carried `name`, and it is not empty.
pub(super) fn is_user_name(name: &str) -> bool {
    (1..=usize::from(u16::MAX)).contains(&name.len()) && !name.contains('\0')
}

/// A name, or why there is none.
type Name = Result<String, &'static str>;

/// HAProxy passes on the bytes of a common name without their string type. A guess at the type could turn one user's name into
/// another's. A NUL shows two or four bytes to a character.
fn proxied_name(bytes: &[u8]) -> Name {
    let name = str::from_utf8(bytes)
        .ok()
        .filter(|name| !name.contains('\0'));
    name.map(str::to_owned).ok_or(
        "the load balancer has passed on a name that is not UTF-8 text, such as a BMPString; issue it as a UTF8String, or let the broker end TLS",
    )
}

/// The first common name, as in mosquitto.
fn common_name(certificate: &X509Certificate<'_>) -> Name {
    let name = certificate.subject().iter_common_name().next();
    let name =
        name.ok_or("its subject has no CN; issue it with one, or set certificate-user to san")?;
    text_of(name)
}

/// A part of a subject, in any of the encodings of a DirectoryString (RFC 5280, section 4.1.2.4).
fn text_of(name: &AttributeTypeAndValue<'_>) -> Name {
    let bytes = name.as_slice();
    let utf8 = || str::from_utf8(bytes).ok().map(str::to_owned);
    let decoded = match name.attr_value().tag() {
        Tag::Utf8String
        | Tag::PrintableString
        | Tag::Ia5String
        | Tag::NumericString
        | Tag::VisibleString => utf8(),
        // nobody writes real T.61: OpenSSL puts Latin-1 here, and some libraries UTF-8
        Tag::T61String => utf8().or_else(|| Some(bytes.iter().copied().map(char::from).collect())),
        Tag::BmpString => units(bytes).and_then(|units| {
            let units = units.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).map(Result::ok).collect()
        }),
        Tag::UniversalString => units(bytes).and_then(|units| {
            let units = units.iter().copied().map(u32::from_be_bytes);
            units.map(char::from_u32).collect()
        }),
        _ => return Err("the CN is not of a string type; issue it as a UTF8String"),
    };
    decoded.ok_or("the bytes of the CN are not valid in its string type; issue it as a UTF8String")
}

/// `None` if the last unit is cut.
fn units<const BYTES: usize>(bytes: &[u8]) -> Option<&[[u8; BYTES]]> {
    let (units, rest) = bytes.as_chunks();
    rest.is_empty().then_some(units)
}

fn dns_name(certificate: &X509Certificate<'_>) -> Name {
    let names = certificate.subject_alternative_name();
    let names = names.map_err(|_| "its subjectAltName cannot be parsed")?;
    let mut names = names.iter().flat_map(|names| &names.value.general_names);
    let name = names.find_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    });
    name.ok_or("no subjectAltName is of type DNS; issue it with one, or set certificate-user to cn")
}
