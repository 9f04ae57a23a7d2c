use super::*;

const PROFILES: &str = "\
region = garage
[default]
aws_access_key_id = id
aws_secret_access_key = a#b=c
[profile work] ; of the office
aws_access_key_id = office
sso_session = company
[nas]
aws_access_key_id = nas
";

fn parsed(text: &str, profile: Option<&str>) -> Result<String, CredentialsError> {
    let settings = parse(&select_profile(&Secret::new(text.into()), profile)?)?;
    Ok(settings.iter().map(|(key, value)| format!("{}={value}", key.as_ref())).collect::<Vec<_>>().join(" "))
}

#[test]
fn files_are_read_as_people_write_them() {
    for text in [
        "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a#b=c",
        "\u{feff}AWS_ACCESS_KEY_ID=id\r\n\r\nAWS_SECRET_ACCESS_KEY=a#b=c\r\n",
        "AWS_ACCESS_KEY_ID=id\rAWS_SECRET_ACCESS_KEY=a#b=c\r",
        "#!/bin/sh\nexport AWS_ACCESS_KEY_ID='id' # new\nexport\tAWS_SECRET_ACCESS_KEY=\"a#b=c\"\nRESTIC_PASSWORD=x",
        "AWS_ACCESS_KEY_ID=id # from May\nAWS_SECRET_ACCESS_KEY=a#b=c\t; old\nAWS_REGION=\nAWS_SESSION_TOKEN= # none",
        "; B2\n[default]\naws_access_key_id = id\naws_secret_access_key: a#b=c\noutput = json\ns3 =\n  addressing_style = path",
        "[nas]\ntype = s3\nprovider = Minio\naccess_key_id = id\nsecret_access_key = a#b=c",
    ] {
        assert_eq!(parsed(text, None).unwrap(), "aws_access_key_id=id aws_secret_access_key=a#b=c", "{text}");
    }
}

#[test]
fn only_the_selected_profile_is_kept() {
    let default = "aws_region=garage aws_access_key_id=id aws_secret_access_key=a#b=c";
    assert_eq!(parsed(PROFILES, None).unwrap(), default);
    let nas = select_profile(&Secret::new(PROFILES.into()), Some("nas")).unwrap();
    assert_eq!(nas.expose(), "region = garage\naws_access_key_id = nas\n");
    // A cluster selects the profile again in its copy.
    assert!(select_profile(&nas, Some("nas")).unwrap() == nas);
}

#[test]
fn mistakes_are_refused_with_their_line() {
    assert_eq!(parsed(PROFILES, Some("work")), Err(CredentialsError::Line(7)));
    assert_eq!(parsed("\r\nAWS_ENDPONT_URL=https://nas", None), Err(CredentialsError::Line(2)));
    assert_eq!(parsed("a secret", None), Err(CredentialsError::Line(1)));
    assert_eq!(parsed("AWS_REGION=\"eu", None), Err(CredentialsError::Quote(1)));
    assert_eq!(parsed(&"#".repeat(LONGEST_FILE + 1), None), Err(CredentialsError::TooLong));
    let ambiguous = parsed("[a]\n[b]", None).unwrap_err().to_string();
    assert_eq!(ambiguous, "the credentials for S3 have no profile `default`, only `a`, `b`");
}
